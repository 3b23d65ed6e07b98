package main

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"os"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/grpc/status"
)

type command struct {
	Do, Channel, Call, Method           string
	Addresses                           []string
	Config                              json.RawMessage
	Request                             []byte
	TimeoutMs, MetadataBytes            int
	KeepAlive, Gzip, WaitForReady, Held bool
	CancelOnReply                       bool
}

func open(it command) *grpc.ClientConn {
	var state resolver.State
	for _, address := range it.Addresses {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: address})
	}
	fixed := manual.NewBuilderWithScheme("fixed")
	fixed.InitialState(state)
	options := []grpc.DialOption{
		grpc.WithResolvers(fixed),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultServiceConfig(string(it.Config)),
	}
	if it.KeepAlive {
		options = append(options, grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second}))
	}
	if it.Gzip {
		options = append(options, grpc.WithDefaultCallOptions(grpc.UseCompressor(gzip.Name)))
	}
	return must(grpc.NewClient("fixed:///localhost", options...))
}

func report(event map[string]any) {
	must(os.Stdout.Write(append(must(json.Marshal(event)), '\n')))
}

func call(channel *grpc.ClientConn, it command, released chan struct{}) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Duration(it.TimeoutMs)*time.Millisecond)
	defer cancel()
	ctx = metadata.AppendToOutgoingContext(ctx, "padding", strings.Repeat("x", it.MetadataBytes))
	kind := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
	stream, err := channel.NewStream(ctx, kind, it.Method, grpc.ForceCodec(rawCodec{}), grpc.WaitForReady(it.WaitForReady))
	if err != nil {
		return err
	}
	go func() { // RecvMsg reports the errors
		stream.SendMsg(it.Request)
		if it.Held {
			select {
			case <-released:
			case <-ctx.Done():
				return
			}
		}
		stream.CloseSend()
	}()
	for {
		var reply []byte
		if err := stream.RecvMsg(&reply); err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		report(map[string]any{"call": it.Call, "reply": append([]byte{}, reply...)})
		if it.CancelOnReply {
			cancel()
		}
	}
}

func obeyEachLine() {
	channels := map[string]*grpc.ClientConn{}
	held := map[string]chan struct{}{}
	for lines := json.NewDecoder(bufio.NewReader(os.Stdin)); lines.More(); {
		var it command
		must(0, lines.Decode(&it))
		switch it.Do {
		case "open":
			channels[it.Channel] = open(it)
		case "close":
			channels[it.Channel].Close()
		case "release":
			close(held[it.Call])
		case "call":
			if it.Held {
				held[it.Call] = make(chan struct{})
			}
			channel, released := channels[it.Channel], held[it.Call]
			go func() {
				end := status.Convert(call(channel, it, released))
				report(map[string]any{"call": it.Call, "code": int(end.Code()), "details": end.Message()})
			}()
		}
	}
}
