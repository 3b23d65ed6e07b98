package main

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"path"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/reflection"
	"google.golang.org/grpc/status"
)

var healthServer = health.NewServer()

func reply(stream grpc.ServerStream, request []byte) error {
	var leftMs int64
	if deadline, ok := stream.Context().Deadline(); ok {
		leftMs = time.Until(deadline).Milliseconds()
	}
	transport := grpc.ServerTransportStreamFromContext(stream.Context())
	encoding := transport.(interface{ RecvCompress() string }).RecvCompress()
	return stream.SendMsg(fmt.Appendf(nil, "%d %d %s %s", os.Getpid(), leftMs, encoding, request))
}

func answer(_ any, stream grpc.ServerStream) error {
	fullName, _ := grpc.MethodFromServerStream(stream)
	method := path.Base(fullName)
	isFirst := metadata.ValueFromIncomingContext(stream.Context(), "grpc-previous-rpc-attempts") == nil
	var request []byte
	if err := stream.RecvMsg(&request); err != nil {
		return err
	}
	switch {
	case method == "FailFirst" && isFirst:
		return status.Error(codes.Unavailable, "first attempt")
	case method == "HangFirst" && isFirst:
		<-stream.Context().Done()
		return stream.Context().Err()
	case method == "StopServing":
		healthServer.Shutdown()
	case method == "Stream":
		if err := reply(stream, request); err != nil {
			return err
		}
	}
	if err := stream.RecvMsg(new([]byte)); err != io.EOF {
		return err
	}
	return reply(stream, request)
}

func serve(port string) {
	server := grpc.NewServer(
		grpc.ForceServerCodec(rawCodec{}),
		grpc.UnknownServiceHandler(answer),
		grpc.MaxRecvMsgSize(16384),
		grpc.MaxHeaderListSize(8192),
		grpc.MaxConcurrentStreams(100),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second}),
	)
	grpc_health_v1.RegisterHealthServer(server, healthServer)
	reflection.Register(server)
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, syscall.SIGTERM)
	go server.Serve(must(net.Listen("tcp", "127.0.0.1:"+port)))
	<-stop
	server.GracefulStop()
}
