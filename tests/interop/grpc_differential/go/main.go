// The differential's client and server in grpc-go. ../README.md describes both.
package main

import (
	"log"
	"os"

	"google.golang.org/protobuf/proto"
)

// rawCodec passes bytes as they are. Health and reflection still need Protobuf.
type rawCodec struct{}

func (rawCodec) Name() string { return "proto" }

func (rawCodec) Marshal(message any) ([]byte, error) {
	if raw, ok := message.([]byte); ok {
		return raw, nil
	}
	return proto.Marshal(message.(proto.Message))
}

func (rawCodec) Unmarshal(data []byte, message any) error {
	if raw, ok := message.(*[]byte); ok {
		*raw = append([]byte(nil), data...)
		return nil
	}
	return proto.Unmarshal(data, message.(proto.Message))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	if len(os.Args) == 3 && os.Args[1] == "serve" {
		serve(os.Args[2])
	} else {
		obeyEachLine()
	}
}
