// An xds:/// client and server. tests/support/other_programs/xds_clients.py describes the commands.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	xdscreds "google.golang.org/grpc/credentials/xds"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/xds"
)

type textCodec struct{}

func (textCodec) Name() string                  { return "proto" }
func (textCodec) Marshal(v any) ([]byte, error) { return []byte(v.(string)), nil }
func (textCodec) Unmarshal(data []byte, v any) error {
	*v.(*string) = string(data)
	return nil
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func answer(_ any, stream grpc.ServerStream) error {
	for _, ms := range metadata.ValueFromIncomingContext(stream.Context(), "wait-ms") {
		time.Sleep(must(time.ParseDuration(ms + "ms")))
	}
	return stream.SendMsg("ok")
}

func serve(address string) {
	creds := must(xdscreds.NewServerCredentials(xdscreds.ServerOptions{FallbackCreds: insecure.NewCredentials()}))
	permit := grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second, PermitWithoutStream: true})
	server := must(xds.NewGRPCServer(grpc.Creds(creds), permit, grpc.ForceServerCodec(textCodec{}), grpc.UnknownServiceHandler(answer)))
	log.Fatal(server.Serve(must(net.Listen("tcp", address))))
}

func call(channel *grpc.ClientConn, method string, timeoutMs int, headers []string) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Duration(timeoutMs)*time.Millisecond)
	defer cancel()
	for _, header := range headers {
		key, value, _ := strings.Cut(header, "=")
		ctx = metadata.AppendToOutgoingContext(ctx, key, value)
	}
	var text string
	err := channel.Invoke(ctx, method, "", &text, grpc.ForceCodec(textCodec{}))
	if err != nil {
		text = status.Convert(err).Message()
	}
	fmt.Printf("%d\t%s\n", status.Code(err), strings.ReplaceAll(text, "\n", " "))
}

func main() {
	if len(os.Args) == 3 && os.Args[1] == "serve" {
		serve(os.Args[2])
	}
	creds := must(xdscreds.NewClientCredentials(xdscreds.ClientOptions{FallbackCreds: insecure.NewCredentials()}))
	pings := keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 20 * time.Second, PermitWithoutStream: true}
	if ms := os.Getenv("PING_TIMEOUT_MS"); ms != "" {
		pings.Timeout = must(time.ParseDuration(ms + "ms"))
	}
	channels := map[string]*grpc.ClientConn{}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		fields := strings.Split(lines.Text(), "\t")
		target := fields[0]
		if channels[target] == nil {
			channels[target] = must(grpc.NewClient(target, grpc.WithTransportCredentials(creds), grpc.WithKeepaliveParams(pings)))
		}
		call(channels[target], fields[1], must(strconv.Atoi(fields[2])), fields[3:])
	}
}
