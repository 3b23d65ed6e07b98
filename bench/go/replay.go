package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"runtime"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

const inTime, refused, timedOut, broken = "served", "refused", "timed out", "broken"

// A schedule has the calls that every side gets. bench/uneven/replay.py writes it.
type schedule struct {
	DeadlineUs int64
	AtUs       []int64
	WorkUs     []int64
	Ports      map[string][]int // for each side, the port of each call
}

type outcome struct {
	End    string  `json:"end"`
	Reason string  `json:"reason"`
	TookMs float64 `json:"took_ms"` // from the moment at which the call was due
	LateMs float64 `json:"late_ms"` // from that moment until the call began
}

// A sender asks a sleeper for some work, and returns how the call ended and why.
type sender func(ctx context.Context, workUs int64) (end, reason string)

var senders = map[string]func(address string) sender{"grpc": grpcSender, "http": httpSender}

// Begins each call of -schedule when it is due, on all sides at once, and prints the outcomes.
func replay() {
	runtime.GOMAXPROCS(1) // as for the sleepers
	var plan schedule
	check(json.Unmarshal(must(os.ReadFile(*scheduled)), &plan))
	outcomes, byPort := map[string][]outcome{}, map[int]sender{}
	for side, ports := range plan.Ports {
		outcomes[side] = make([]outcome, len(ports))
		for _, port := range ports {
			if byPort[port] == nil {
				byPort[port] = senders[*protocol](fmt.Sprintf("127.0.0.1:%d", port))
			}
		}
	}
	var calls sync.WaitGroup
	began, deadline := time.Now(), time.Duration(plan.DeadlineUs)*time.Microsecond
	for number, atUs := range plan.AtUs {
		due := began.Add(time.Duration(atUs) * time.Microsecond)
		time.Sleep(time.Until(due))
		for side, ports := range plan.Ports { // a map has a random order, so no side is always the first
			calls.Add(1)
			go func(into *outcome, send sender, workUs int64) {
				defer calls.Done()
				*into = timedCall(send, workUs, due, deadline)
			}(&outcomes[side][number], byPort[ports[number]], plan.WorkUs[number])
		}
	}
	calls.Wait()
	tell(map[string]any{"outcomes": outcomes})
}

func timedCall(send sender, workUs int64, due time.Time, deadline time.Duration) outcome {
	ctx, cancel := context.WithDeadline(context.Background(), due.Add(deadline))
	defer cancel()
	late := time.Since(due)
	end, reason := send(ctx, workUs)
	took := time.Since(due)
	if took >= deadline {
		end, reason = timedOut, ""
	}
	return outcome{end, reason, took.Seconds() * 1e3, late.Seconds() * 1e3}
}

func httpSender(address string) sender {
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: inFlightMax}}
	return func(ctx context.Context, workUs int64) (string, string) {
		url := fmt.Sprintf("http://%s/orders?us=%d", address, workUs)
		answer, err := client.Do(must(http.NewRequestWithContext(ctx, "GET", url, nil)))
		if err != nil {
			return broken, "no answer"
		}
		defer answer.Body.Close()
		if _, err := io.Copy(io.Discard, answer.Body); err != nil {
			return broken, "cut answer"
		}
		reason := answer.Header.Get("x-weft-reason")
		switch answer.StatusCode {
		case http.StatusOK:
			return inTime, ""
		case http.StatusServiceUnavailable:
			return refused, reason
		case http.StatusGatewayTimeout:
			return timedOut, reason
		}
		return broken, strings.TrimSpace(fmt.Sprint(answer.StatusCode, " ", reason))
	}
}

func grpcSender(address string) sender {
	plaintext := grpc.WithTransportCredentials(insecure.NewCredentials())
	conn := must(grpc.NewClient("passthrough:///"+address, plaintext, grpc.WithNoProxy()))
	return func(ctx context.Context, workUs int64) (string, string) {
		var trailer metadata.MD
		asked, answer := wrapperspb.Int64(workUs), new(wrapperspb.Int64Value)
		code := status.Code(conn.Invoke(ctx, "/"+service+"/"+method, asked, answer, grpc.Trailer(&trailer)))
		reason := strings.Join(trailer.Get("x-weft-reason"), " ")
		switch code {
		case codes.OK:
			return inTime, ""
		case codes.Unavailable:
			return refused, reason
		case codes.DeadlineExceeded:
			return timedOut, reason
		}
		return broken, strings.TrimSpace(code.String() + " " + reason)
	}
}
