// Command go increments a counter in a document and publishes each value while it holds the lease.
//
//	go build -o worker ./deploy/examples/go && fencerider exec -- ./worker
//
// To use a separate `fencerider run`, replace `fencerider exec` with `fencerider follow`. The worker
// exits with status 5 if the lease is lost, and with status 0 after a SIGTERM.
package main

import (
	"context"
	"errors"
	"log"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/go-kivik/kivik/v4/couchdb/chttp"

	"github.com/starintel/fencerider/leaseclient/job"
)

func main() {
	leased, done := job.LeaseContext(context.Background(), os.Getenv("FENCERIDER_LEASE_ID"))
	running, stop := signal.NotifyContext(leased, syscall.SIGTERM)
	w, err := connect()
	for err == nil && running.Err() == nil {
		var pause time.Duration
		pause, err = judge(w.work(leased)) // SIGTERM doesn't cancel leased, so the current iteration can finish
		select {
		case <-running.Done():
		case <-time.After(pause):
		}
	}
	stop()
	done()
	if errors.Is(errors.Join(err, context.Cause(leased)), job.ErrLeaseLost) {
		log.Print(job.ErrLeaseLost)
		os.Exit(5)
	} else if err != nil {
		log.Fatal(err)
	}
}

// judge returns the delay before the next iteration, or an error if err means the worker must stop.
func judge(err error) (time.Duration, error) {
	refusal, ok := errors.AsType[*chttp.HTTPError](err)
	if !ok {
		return time.Second / 5, err
	}
	pause, _ := time.ParseDuration(refusal.Response.Header.Get("Retry-After") + "s")
	if refusal.Response.Header.Get("Fencerider-Code") == "lease_lost" {
		return 0, job.ErrLeaseLost
	} else if code := refusal.HTTPStatus(); code == http.StatusServiceUnavailable || code == http.StatusConflict {
		return pause, nil
	}
	return 0, err
}
