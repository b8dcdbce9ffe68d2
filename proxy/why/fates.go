package why

import (
	"slices"
	"strings"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/proxy/display"
	"github.com/starintel/fencerider/proxy/journal"
)

// fateNotes returns notes that say where the jobs of the given failure journal rows are, and how to
// run them again.
func fateNotes(rows []journal.Row) (notes []string) {
	var rejected []journal.Row
	var gone, unknown bool
	for _, r := range rows {
		switch dropped := r.Outcome == jobs.ResultLost; {
		case r.Outcome == jobs.Rejected, dropped && r.Cause == string(jobs.Rejected):
			rejected = append(rejected, r)
		case r.Outcome == jobs.Raised, dropped && r.Cause == string(jobs.Acknowledged) && r.Suspects == "":
			gone = true
		case dropped:
			unknown = true
		}
	}
	switch {
	case gone:
		notes = append(notes, "For raised and result_lost (acknowledged), the job is gone from RabbitMQ. "+
			"Unless the worker has published a retry, the job's producer must publish it again.")
	case len(rows) > 0 && !unknown:
		notes = append(notes, "None of the listed attempts ended with its worker discarding the job.")
	}
	if len(rejected) > 0 {
		notes = append(notes, "A rejected job is in the dead-letter queue, if its queue has one, until someone resends or deletes it. "+
			"`"+deadLettersCommand("list", rejected)+"` shows which jobs are still there. After you fix a cause, run "+
			"`"+deadLettersCommand("resend", rejected)+" --error TEXT`, where TEXT is part of the reason above. "+
			"The rows remain afterward, and a job that fails again gets a newer one. `fencerider why KEY` shows whether a key has been leased since.")
	}
	return notes
}

// deadLettersCommand returns the `dead-letters` subcommand for the queue of the given rows. It has a
// placeholder for the queue unless all rows name the same queue in full.
func deadLettersCommand(verb string, rows []journal.Row) string {
	command := "fencerider dead-letters " + verb + " "
	queue, vhost := rows[0].Queue, ""
	if i := slices.IndexFunc(rows, func(r journal.Row) bool { return r.VHost != "" }); i >= 0 {
		vhost = rows[i].VHost
	}
	isElsewhere := func(r journal.Row) bool { return r.Queue != queue || r.VHost != "" && r.VHost != vhost }
	switch {
	case queue == "", strings.Contains(queue+vhost, journal.Ellipsis), slices.ContainsFunc(rows, isElsewhere):
		return command + "QUEUE"
	case vhost != "" && vhost != "/":
		command = "VHOST=" + display.ShellWord(vhost) + " " + command
	}
	return command + display.ShellWord(queue)
}
