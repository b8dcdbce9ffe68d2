package bench

import (
	"strconv"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// BenchmarkResend moves persistent dead letters of 1 kB from their quorum queue back to a classic one.
// With --rabbitmq-user alone, the command waits for each confirm. The other time includes two calls
// of rabbitmqctl.
func BenchmarkResend(b *testing.B) {
	const jobs = 20_000
	services := leasetest.Service(b, "FENCERIDER_TEST_SERVICES_DIR")
	for _, backend := range []string{"rabbitmq-user", "rabbitmqctl"} {
		b.Run(backend, func(b *testing.B) {
			d := harness.NewDeadLetters(b, harness.NewWorld(b), nil)
			for b.Loop() {
				b.StopTimer()
				d.Fill(jobs, func(_ int, job *amqp091.Publishing) { job.Body = make([]byte, 1000) })
				resend := d.Command("resend")
				if backend == "rabbitmqctl" {
					resend = d.RabbitmqctlCommand(services, "resend")
				}
				b.StartTimer()

				harness.MustRun(b, resend)
			}
			b.ReportMetric(float64(b.N*jobs)/b.Elapsed().Seconds(), "jobs/s")
		})
	}
}

// BenchmarkListLetters lists persistent dead letters of 1 kB in a quorum queue. The time includes the start of rabbitmqctl.
func BenchmarkListLetters(b *testing.B) {
	services := leasetest.Service(b, "FENCERIDER_TEST_SERVICES_DIR")
	for _, letters := range []int{1000, 10_000} {
		b.Run(strconv.Itoa(letters), func(b *testing.B) {
			d := harness.NewDeadLetters(b, harness.NewWorld(b), nil)
			d.AllowScans(services)
			d.Fill(letters, func(_ int, job *amqp091.Publishing) { job.Body = make([]byte, 1000) })
			harness.Binary(b, "plain")

			for b.Loop() {
				harness.MustRun(b, d.RabbitmqctlCommand(services, "list"))
			}
			b.ReportMetric(float64(b.N*letters)/b.Elapsed().Seconds(), "letters/s")
		})
	}
}

// BenchmarkHostedLetters lists 10,000 such letters through the management API, and sends half of them again.
func BenchmarkHostedLetters(b *testing.B) {
	const letters = 10_000
	broker, management := harness.NewBrokerWithManagementAPI(b, "")
	w := harness.NewWorld(b)
	w.UseBroker(broker)
	d := harness.NewDeadLetters(b, w, nil)
	d.AllowScans(broker.Dir())
	harness.Binary(b, "plain")
	fill := func() {
		_, err := d.Channel.QueuePurge(d.Dead, false)
		require.NoError(b, err)
		d.Fill(letters, func(number int, job *amqp091.Publishing) {
			job.Body = make([]byte, 1000)
			job.Type = strconv.Itoa(number % 2)
		})
	}

	for _, words := range [][]string{{"list"}, {"resend", "--kind", "1"}} {
		b.Run(words[0], func(b *testing.B) {
			for b.Loop() {
				b.StopTimer()
				fill()
				b.StartTimer()

				harness.MustRun(b, d.ManagementAPICommand(management, words[0], words[1:]...))
			}
		})
	}
}
