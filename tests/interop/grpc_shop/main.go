// One gRPC service of a shop, with health and reflection. Its methods call those of other services.
//
//	grpc-shop -listen 127.0.0.1:9000 -service Checkout Cancel Place,127.0.0.1:9100/shop.Cart/Get
package main

import (
	"context"
	"flag"
	"log"
	"net"
	"os/signal"
	"strings"
	"syscall"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/reflection"
	"google.golang.org/grpc/reflection/grpc_reflection_v1alpha"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/known/emptypb"
)

// Each channel watches the health of its upstream.
const channelConfig = `{"loadBalancingConfig": [{"round_robin": {}}], "healthCheckConfig": {"serviceName": ""}}`

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// newMethod returns a method that makes each of the calls, given as ADDRESS/SERVICE/METHOD.
func newMethod(name string, calls []string) grpc.MethodDesc {
	channels := map[string]*grpc.ClientConn{}
	for _, call := range calls {
		address, method, _ := strings.Cut(call, "/")
		plaintext := grpc.WithTransportCredentials(insecure.NewCredentials())
		channel, err := grpc.NewClient(address, plaintext, grpc.WithDefaultServiceConfig(channelConfig))
		check(err)
		channels["/"+method] = channel
	}
	handler := func(_ any, ctx context.Context, _ func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
		for method, channel := range channels {
			if err := channel.Invoke(ctx, method, &emptypb.Empty{}, &emptypb.Empty{}); err != nil {
				return nil, err
			}
		}
		return &emptypb.Empty{}, nil
	}
	return grpc.MethodDesc{MethodName: name, Handler: handler}
}

// describe registers the service's descriptor, which reflection serves.
func describe(name string, methods []grpc.MethodDesc) {
	service, empty := &descriptorpb.ServiceDescriptorProto{Name: &name}, proto.String(".google.protobuf.Empty")
	for _, it := range methods {
		method := &descriptorpb.MethodDescriptorProto{Name: proto.String(it.MethodName), InputType: empty, OutputType: empty}
		service.Method = append(service.Method, method)
	}
	file, err := protodesc.NewFile(&descriptorpb.FileDescriptorProto{
		Name:       proto.String("shop.proto"),
		Package:    proto.String("shop"),
		Dependency: []string{"google/protobuf/empty.proto"},
		Service:    []*descriptorpb.ServiceDescriptorProto{service},
	}, protoregistry.GlobalFiles)
	check(err)
	check(protoregistry.GlobalFiles.RegisterFile(file))
}

func main() {
	address := flag.String("listen", "127.0.0.1:0", "the address to listen on")
	name := flag.String("service", "", "the service's name in the package shop")
	isOld := flag.Bool("v1alpha", false, "serve only the old version of reflection")
	flag.Parse()

	service := grpc.ServiceDesc{ServiceName: "shop." + *name}
	for _, argument := range flag.Args() {
		words := strings.Split(argument, ",")
		service.Methods = append(service.Methods, newMethod(words[0], words[1:]))
	}
	describe(*name, service.Methods)
	server := grpc.NewServer()
	server.RegisterService(&service, nil)
	grpc_health_v1.RegisterHealthServer(server, health.NewServer())
	if *isOld {
		reflector := reflection.NewServer(reflection.ServerOptions{Services: server})
		grpc_reflection_v1alpha.RegisterServerReflectionServer(server, reflector)
	} else {
		reflection.Register(server)
	}

	stopped, release := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer release()
	listener, err := net.Listen("tcp", *address)
	check(err)
	go func() { check(server.Serve(listener)) }()
	<-stopped.Done()
}
