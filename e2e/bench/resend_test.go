package bench

import (
	"strconv"
	"testing"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// BenchmarkResend moves persistent dead letters of 1 kB from their quorum queue back to a classic one.
func BenchmarkResend(b *testing.B) {
	const jobs = 20_000
	d := harness.NewDeadLetters(b, harness.NewWorld(b), nil)
	for b.Loop() {
		b.StopTimer()
		d.Fill(jobs, func(_ int, job *amqp091.Publishing) { job.Body = make([]byte, 1000) })
		resend := d.Command("resend")
		b.StartTimer()

		harness.Must(b, resend)
	}
	b.ReportMetric(float64(b.N*jobs)/b.Elapsed().Seconds(), "jobs/s")
}

// BenchmarkListLetters lists persistent dead letters of 1 kB in a quorum queue. The time includes the start of rabbitmqctl.
func BenchmarkListLetters(b *testing.B) {
	services := leasetest.Service(b, "FENCERIDER_TEST_SERVICES_DIR")
	for _, letters := range []int{1000, 10_000} {
		b.Run(strconv.Itoa(letters), func(b *testing.B) {
			d := harness.NewDeadLetters(b, harness.NewWorld(b), nil)
			d.AllowLooks(services)
			d.Fill(letters, func(_ int, job *amqp091.Publishing) { job.Body = make([]byte, 1000) })
			harness.Built(b, "plain")

			for b.Loop() {
				harness.Must(b, d.Look(services, "list"))
			}
			b.ReportMetric(float64(b.N*letters)/b.Elapsed().Seconds(), "letters/s")
		})
	}
}
