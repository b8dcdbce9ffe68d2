package job_test

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"

	"github.com/starintel/fencerider/leaseclient/job"
)

// A worker runs each delivery under a context that ends when the job loses its lease.
func ExampleContext() {
	delivery := job.NewTestLease(7) // A worker has the delivery of its AMQP client here.
	ctx, done := job.Context(context.Background(), delivery.Headers)

	for page := 1; ctx.Err() == nil; page++ {
		fmt.Println("scanning page", page)
		if page == 2 {
			delivery.Lose("revoked")
		}
	}
	fmt.Println(context.Cause(ctx))

	done() // Acknowledge or reject the delivery after this call.
	// Output:
	// scanning page 1
	// scanning page 2
	// the job has lost its lease
}

// A message names the lease of its job, beside its own headers.
func ExampleHeaders() {
	lease := job.NewTestLease(7)
	ctx, done := job.Context(context.Background(), lease.Headers)
	defer done()

	headers := job.Headers(ctx, map[string]any{"kind": "result"})

	fmt.Println(headers["kind"], headers["x-fencerider-lease"] == lease.ID)
	// Output: result true
}

// All jobs share one client for CouchDB. Each request names the lease of its context.
func ExampleTransport() {
	lease := job.NewTestLease(7)
	sidecar := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		fmt.Println("the write names its lease:", r.Header.Get("Fencerider-Lease") == lease.ID)
	}))
	defer sidecar.Close()
	client := &http.Client{Transport: job.Transport{}}

	ctx, done := job.Context(context.Background(), lease.Headers)
	defer done()
	request, err := http.NewRequestWithContext(ctx, http.MethodDelete, sidecar.URL+"/results/a?rev=1-a", nil)
	if err != nil {
		log.Fatal(err)
	}
	response, err := client.Do(request)
	if err != nil {
		log.Fatal(err)
	}
	response.Body.Close()
	// Output: the write names its lease: true
}

// A callback stops work that takes no context.
func ExampleOnLost() {
	lease := job.NewTestLease(7)
	ctx, done := job.Context(context.Background(), lease.Headers)
	defer done() // done waits for the callback.
	job.OnLost(ctx, func() { fmt.Println("stopping the scanner:", job.Reason(ctx)) })

	lease.Lose("revoked")
	// Output: stopping the scanner: revoked
}
