package main

import (
	"context"
	"io"
	"net"
	"net/http"
	"os"
	"runtime"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// A sleeper is an instance with a fixed number of workers. Each request says how long its work takes.
type sleeper struct {
	workers  chan struct{}
	slowness time.Duration
}

// Requests get a worker in the order of their arrival, even if their caller has left by then.
func (it sleeper) work(microseconds int64) {
	it.workers <- struct{}{}
	time.Sleep(it.slowness * time.Duration(microseconds) * time.Microsecond)
	<-it.workers
}

func (it sleeper) ServeHTTP(answer http.ResponseWriter, request *http.Request) {
	microseconds, err := strconv.ParseInt(request.URL.Query().Get("us"), 10, 64)
	if err != nil {
		http.Error(answer, err.Error(), http.StatusBadRequest)
		return
	}
	it.work(microseconds)
}

func (it sleeper) serve(listener net.Listener) error {
	if *protocol == "http" {
		return http.Serve(listener, it)
	}
	work := func(_ any, _ context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
		microseconds := new(wrapperspb.Int64Value)
		if err := decode(microseconds); err != nil {
			return nil, err
		}
		it.work(microseconds.Value)
		return microseconds, nil
	}
	server, methods := grpc.NewServer(), []grpc.MethodDesc{{MethodName: method, Handler: work}}
	server.RegisterService(&grpc.ServiceDesc{ServiceName: service, Methods: methods}, nil)
	return server.Serve(listener)
}

// Starts a server for each factor in -sleepers, and prints their ports. They end with stdin.
func serveSleepers() {
	runtime.GOMAXPROCS(1) // a second thread would only spin, on a core that the proxies need
	var ports []int
	for _, factor := range strings.Split(*sleepers, ",") {
		instance := sleeper{make(chan struct{}, *workers), time.Duration(must(strconv.Atoi(factor)))}
		listener := must(net.Listen("tcp", "127.0.0.1:0"))
		ports = append(ports, listener.Addr().(*net.TCPAddr).Port)
		go func() { check(instance.serve(listener)) }()
	}
	tell(map[string]any{"ports": ports})
	must(io.Copy(io.Discard, os.Stdin))
}
