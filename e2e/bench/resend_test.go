package bench

import (
	"testing"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/e2e/harness"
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
