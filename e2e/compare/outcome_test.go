package compare

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"

	"github.com/stretchr/testify/require"
)

// resultFormat is the body of a result, with the numbers of the job and of the run.
const resultFormat = "job %d, run %d"

// stored is the part of a job's outcome that CouchDB and RabbitMQ hold.
type stored struct {
	// results has the number of the run for each result.
	results     []int
	deadLetters int
}

// tally is the outcome of one job.
type tally struct {
	runs, mails int
	stored
	// longOutage is set if Valkey was down in the job's wave for longer than a write waits.
	longOutage bool
	// redelivered is set if the first run had that flag.
	redelivered bool
}

func (t tally) String() string {
	return fmt.Sprintf("%d runs, %d mails, results of the runs %v, %d dead letters", t.runs, t.mails, t.results, t.deadLetters)
}

// outcome is the outcome of one side.
type outcome struct {
	// tallies has the jobs of the waves that were played.
	tallies    map[*job]tally
	starts     []*job
	deliveries []delivery
	stop       workerStop
	// stuck is the wait that has timed out.
	stuck   error
	journal string
}

// outcome collects the outcome after the workers have stopped.
func (s *side) outcome(played []*wave, stuck error) outcome {
	o := outcome{
		tallies: map[*job]tally{}, starts: s.journal.starts, deliveries: s.tap.history(), stop: s.stop,
		stuck: stuck, journal: s.journal.String(),
	}
	found := s.read()
	for _, j := range s.jobs {
		if p := s.journal.of(j); slices.Contains(played, j.wave) {
			o.tallies[j] = tally{p.runs, p.mails, found[j.number], s.longOutages[j.wave], p.redelivered}
		}
	}
	return o
}

// read returns the results and the dead letters by the number of the job, from the servers themselves.
func (s *side) read() map[int]stored {
	for _, m := range s.w.DrainQueue() {
		var number, run int
		_, err := fmt.Sscanf(string(m.Body), resultFormat, &number, &run)
		require.NoError(s.t, err, "the result %q", m.Body)
		found := s.messages[number]
		found.results = append(found.results, run)
		s.messages[number] = found
	}
	for {
		m, ok, err := s.w.Channel.Get(s.deadQueue, true)
		require.NoError(s.t, err)
		if !ok {
			break
		}
		number, err := strconv.Atoi(string(m.Body))
		require.NoError(s.t, err, "the dead letter %q", m.Body)
		found := s.messages[number]
		found.deadLetters++
		s.messages[number] = found
	}
	var page struct {
		Rows []struct {
			Doc record `json:"doc"`
		} `json:"rows"`
	}
	require.NoError(s.t, json.Unmarshal([]byte(s.w.Direct(http.MethodGet, "/_all_docs?include_docs=true", "", http.StatusOK).Body), &page))
	everything := maps.Clone(s.messages)
	for _, row := range page.Rows {
		// The sidecar has documents of its own, whose ids are no numbers.
		if number, err := strconv.Atoi(row.Doc.ID); err == nil {
			found := everything[number]
			found.results = slices.Concat(found.results, row.Doc.Results)
			everything[number] = found
		}
	}
	return everything
}
