// Real clients and servers for the benchmark: grpc-go, net/http and plain TCP, all on loopback.
//
// Without -port, the program is the server. With it, the program sends -requests and prints what it saw.
// -sleepers and -schedule make it the servers and the client of bench/uneven.
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"math"
	"math/rand"
	"os"
	"sort"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	messageBytes = 100
	timeout      = 10 * time.Second
	inFlightMax  = 500 // of an open loop: a stalled machine must not trip a circuit breaker
)

var (
	protocol    = flag.String("protocol", "grpc", "grpc, http or tcp")
	port        = flag.Int("port", 0, "where to send requests")
	requests    = flag.Int("requests", 1, "at least, in all")
	duration    = flag.Float64("seconds", 0, "at least")
	connections = flag.Int("connections", 1, "of a closed loop")
	streams     = flag.Int("streams", 1, "in flight on each connection")
	rate        = flag.Float64("rate", 0, "arrivals in a second; this opens the loop")
	size        = flag.Int("bytes", messageBytes, "of a gRPC request")
	varying     = flag.Bool("varying", false, "gRPC calls carry a token, a request id and a trace context")
	reconnects  = flag.Bool("reconnects", false, "each HTTP request has a connection of its own")
	resumes     = flag.Bool("resumes", false, "a new TLS connection resumes the session of the last one")
	alpn        = flag.String("alpn", "", "HTTP goes over TLS, as http/1.1 or h2")
	agents      = flag.Int("agents", 1, "distinct user agents")
	answerSize  = flag.Int("answer", 0, "bytes of each HTTP answer; 0 mixes sizes")
	tokens      = flag.String("tokens", "", "a file with the bearer token of each user")
	sleepers    = flag.String("sleepers", "", "the slowness of each server that only sleeps, as in 10,1,1")
	workers     = flag.Int("workers", 1, "of each such server")
	scheduled   = flag.String("schedule", "", "a file with the calls to send to such servers")
)

func main() {
	flag.Parse()
	rand.Seed(time.Now().UnixNano()) // a run must not repeat the requests of the run before
	switch {
	case *sleepers != "":
		serveSleepers()
	case *scheduled != "":
		replay()
	case *port == 0:
		serve()
	default:
		sendRequests()
	}
}

func sendRequests() {
	call := clients[*protocol](fmt.Sprintf("127.0.0.1:%d", *port))
	var tookMs []float64
	var lock sync.Mutex
	timed := func(caller int) {
		began := time.Now()
		check(call(caller % *connections))
		took := time.Since(began)
		lock.Lock()
		defer lock.Unlock()
		tookMs = append(tookMs, took.Seconds()*1e3)
	}
	began := time.Now()
	if *rate > 0 {
		openLoop(timed)
	} else {
		closedLoop(timed)
	}
	seconds, count := time.Since(began).Seconds(), len(tookMs)
	sort.Float64s(tookMs)
	tell(map[string]any{
		"requests": count, "seconds": seconds,
		"p50_ms": tookMs[count/2], "p99_ms": tookMs[count*99/100],
	})
}

// In a closed loop, each caller waits for its answer before it asks again.
func closedLoop(send func(caller int)) {
	var sent atomic.Int64
	var callers sync.WaitGroup
	began := time.Now()
	for caller := 0; caller < *connections**streams; caller++ {
		callers.Add(1)
		go func(caller int) {
			defer callers.Done()
			for int(sent.Add(1)) <= *requests || time.Since(began).Seconds() < *duration {
				send(caller)
			}
		}(caller)
	}
	callers.Wait()
}

// In an open loop, requests arrive at random times, whatever became of earlier ones. This is a Poisson
// process with a given count, so a run stays below its rate only if it falls behind.
func openLoop(send func(caller int)) {
	dueS := make([]float64, int(math.Max(float64(*requests), *rate**duration)))
	for at := range dueS {
		dueS[at] = rand.Float64() * float64(len(dueS)) / *rate
	}
	sort.Float64s(dueS)
	var calls sync.WaitGroup
	began, room := time.Now(), make(chan bool, inFlightMax)
	for number, atS := range dueS {
		time.Sleep(time.Until(began.Add(time.Duration(atS * float64(time.Second)))))
		room <- true
		calls.Add(1)
		go func(number int) {
			defer calls.Done()
			send(number)
			<-room
		}(number)
	}
	calls.Wait()
}

func hex(digits int) string {
	var text strings.Builder
	for text.Len() < digits {
		fmt.Fprintf(&text, "%016x", rand.Uint64())
	}
	return text.String()[:digits]
}

func uuid() string {
	it := hex(32)
	return strings.Join([]string{it[:8], it[8:12], it[12:16], it[16:20], it[20:]}, "-")
}

func tell(facts map[string]any) { check(json.NewEncoder(os.Stdout).Encode(facts)) }

func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
