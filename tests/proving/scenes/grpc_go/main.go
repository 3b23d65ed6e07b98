// The health service of grpc-go, and three clients of it: `grpc_go serve|check|watch|hurry ADDRESS`.
//
// A client prints "connected" for each connection and "ok" for each answer. Its first failure ends it.
// After each answer it reads a line, and it ends with its input.
// `hurry` differs: each line of its input is a timeout and begins a call, and each call prints how it ended.
// `grpc_go site ADDRESS HTTP_ADDRESS` also serves a page, and logs who calls.
package main

import (
	"bufio"
	"context"
	"fmt"
	"html"
	"log"
	"math/rand"
	"net"
	"net/http"
	"os"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	pb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
)

var input = bufio.NewScanner(os.Stdin)
var plain = grpc.WithTransportCredentials(insecure.NewCredentials())

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func serve(address string, options ...grpc.ServerOption) {
	server, status := grpc.NewServer(options...), health.NewServer()
	pb.RegisterHealthServer(server, status)
	go func() {
		for turn := 0; ; turn++ {
			status.SetServingStatus("flapping", pb.HealthCheckResponse_ServingStatus(1+turn%2))
			time.Sleep(time.Second)
		}
	}()
	log.Fatal(server.Serve(must(net.Listen("tcp", address))))
}

func site(address, httpAddress string) {
	const from, user = "x-forwarded-for", "x-auth-request-email"
	logged := func(ctx context.Context, it any, call *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
		told, _ := metadata.FromIncomingContext(ctx)
		log.Println(call.FullMethod, "from", told[from], "as", told[user])
		return next(ctx, it)
	}
	go serve(address, grpc.UnaryInterceptor(logged))
	log.Fatal(http.ListenAndServe(httpAddress, http.HandlerFunc(func(page http.ResponseWriter, it *http.Request) {
		fmt.Fprint(page, "<p id=visitor>", html.EscapeString(fmt.Sprint(it.Header.Values(from), it.Header.Values(user))))
	})))
}

func connect(address string) pb.HealthClient {
	dial := func(context.Context, string) (net.Conn, error) {
		connection, err := net.Dial("tcp", address)
		if err == nil {
			fmt.Println("connected")
		}
		return connection, err
	}
	return pb.NewHealthClient(must(grpc.NewClient(address, plain, grpc.WithContextDialer(dial))))
}

func answered(isRight bool) bool {
	fmt.Println(map[bool]string{true: "ok", false: "wrong"}[isRight])
	return input.Scan()
}

func check(client pb.HealthClient) {
	for goesOn := true; goesOn; {
		deadline := 20*time.Second + time.Duration(rand.Int63n(int64(10*time.Second)))
		ctx, cancel := context.WithTimeout(context.Background(), deadline)
		ctx = metadata.AppendToOutgoingContext(ctx, "x-request-id", fmt.Sprint(rand.Int63()))
		answer := must(client.Check(ctx, &pb.HealthCheckRequest{}))
		cancel()
		goesOn = answered(answer.Status == pb.HealthCheckResponse_SERVING)
	}
}

func watch(client pb.HealthClient) {
	stream := must(client.Watch(context.Background(), &pb.HealthCheckRequest{Service: "flapping"}))
	last := pb.HealthCheckResponse_UNKNOWN
	for goesOn := true; goesOn; {
		status := must(stream.Recv()).Status
		goesOn, last = answered(status != last), status
	}
}

func hurry(client pb.HealthClient) {
	for input.Scan() {
		ctx, cancel := context.WithTimeout(context.Background(), must(time.ParseDuration(input.Text())))
		go func() {
			defer cancel()
			answer, err := client.Check(ctx, &pb.HealthCheckRequest{})
			fmt.Printf("%v %q\n", answer.GetStatus(), fmt.Sprint(err))
		}()
	}
}

func main() {
	switch address := os.Args[2]; os.Args[1] {
	case "serve":
		serve(address)
	case "site":
		site(address, os.Args[3])
	case "check":
		check(connect(address))
	case "watch":
		watch(connect(address))
	case "hurry":
		hurry(pb.NewHealthClient(must(grpc.NewClient(address, plain))))
	}
}
