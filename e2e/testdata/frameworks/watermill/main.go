// Command watermill is a queue worker built on the Watermill framework. It requeues a job after a
// temporary failure, and sends the job to the poison queue after any other failure. A second
// handler reads the results directly from RabbitMQ.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill-amqp/v3/pkg/amqp"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/message/router/middleware"
)

var errPassing = errors.New("try again")

// call reports the order ID in m to the test's HTTP server, and returns that ID. The server's
// response decides whether the job succeeds, fails temporarily or fails permanently.
func call(path string, m *message.Message) (order string, err error) {
	var body struct {
		Order string `json:"order_id"`
	}
	if err := json.Unmarshal(m.Payload, &body); err != nil {
		return "", err
	}
	res, err := http.Get(os.Getenv("WORK_URL") + path + body.Order)
	if err != nil {
		return "", err
	}
	defer res.Body.Close()
	switch {
	case res.StatusCode == http.StatusServiceUnavailable:
		return "", errPassing
	case res.StatusCode >= http.StatusBadRequest:
		return "", errors.New(res.Status)
	}
	return body.Order, nil
}

func count(job *message.Message) ([]*message.Message, error) {
	order, err := call("/work/", job)
	if err != nil {
		return nil, err
	}
	return message.Messages{message.NewMessage(watermill.NewUUID(), fmt.Appendf(nil, `{"order_id":%q,"done":true}`, order))}, nil
}

func read(result *message.Message) error {
	_, err := call("/read/", result)
	return err
}

func main() {
	logger, queue := watermill.NewStdLogger(false, false), os.Getenv("QUEUE")
	fenced, direct := amqp.NewDurableQueueConfig(os.Getenv("AMQP_URL")), amqp.NewDurableQueueConfig(os.Getenv("DIRECT_URL"))
	jobs, jobsErr := amqp.NewSubscriber(fenced, logger)
	results, resultsErr := amqp.NewSubscriber(direct, logger)
	publisher, publisherErr := amqp.NewPublisher(fenced, logger)
	router, routerErr := message.NewRouter(message.RouterConfig{}, logger)
	lasting := func(err error) bool { return !errors.Is(err, errPassing) }
	poison, poisonErr := middleware.PoisonQueueWithFilter(publisher, queue+"-dead", lasting)
	if err := errors.Join(jobsErr, resultsErr, publisherErr, routerErr, poisonErr); err != nil {
		log.Fatal(err)
	}
	router.AddHandler("count", queue, jobs, queue+"-done", publisher, count).AddMiddleware(poison)
	router.AddNoPublisherHandler("read", queue+"-done", results, read)
	log.Fatal(router.Run(context.Background()))
}
