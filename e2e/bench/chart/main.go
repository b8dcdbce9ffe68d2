// Command chart plots the results of BenchmarkContentionKeys as an SVG image:
//
//	make bench BENCH=Contention
//	go run ./e2e/bench/chart <.cache/bench.json >docs/contention.svg
package main

import (
	"encoding/json"
	"fmt"
	"io"
	"math"
	"os"
	"strings"
)

// labeledName pairs a name in the benchmark's output with its label in the chart.
type labeledName struct{ name, label string }

// The chart is a grid of panels, with a row for each workload (loads) and a column for each worker
// configuration (shapes). Each panel has a bar for each locking approach (contenders).
var (
	loads = []labeledName{
		{"bursts", "A burst for one key: latency of the other keys"},
		{"zipf", "A steadily hot key: its own latency"},
	}
	shapes = []labeledName{
		{"workers=8,threads=1,prefetch=1", "8 workers with 1 thread, prefetch 1"},
		{"workers=4,threads=4,prefetch=4", "4 workers with 4 threads, prefetch 4"},
	}
	contenders = []labeledName{
		{"sidecar", "Fencerider"},
		{"lock", "blocking Redis lock"},
		{"requeue", "lock with requeue"},
		{"postgres", "PostgreSQL advisory lock"},
		{"hash", "consistent-hash exchange"},
	}
)

// These are the dimensions of the chart, in pixels.
const (
	margin      = 16
	labelWidth  = 210
	panelWidth  = 305
	panelHeight = 176
	longestBar  = 240
	lineHeight  = 22
)

const caption = "Multiples of the latency under an ideal scheduler (dashed). Shorter is better."

// metrics holds the benchmark results, indexed by benchmark name and then by unit.
type metrics map[string]map[string]float64

func main() {
	image, err := draw(os.Stdin)
	if err == nil {
		_, err = io.WriteString(os.Stdout, image)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "chart:", err)
		os.Exit(1)
	}
}

// draw reads the contents of bench.json from input, and returns the chart as SVG.
func draw(input io.Reader) (string, error) {
	var rows []struct {
		Benchmark string             `json:"benchmark"`
		Figures   map[string]float64 `json:"figures"`
	}
	if err := json.NewDecoder(input).Decode(&rows); err != nil {
		return "", fmt.Errorf("the input is not the bench.json of make bench: %w", err)
	}
	all := metrics{}
	for _, row := range rows {
		all[row.Benchmark] = row.Figures
	}
	var c canvas
	height := len(loads)*panelHeight + 2*lineHeight
	c.open(labelWidth+len(shapes)*panelWidth, height)
	for i, load := range loads {
		panels, largest, err := all.of(load)
		if err != nil {
			return "", err
		}
		c.row(i*panelHeight+margin+lineHeight/2, load.label, panels, longestBar/largest)
	}
	c.text(margin, height-margin, caption)
	return c.String() + "</svg>\n", nil
}

// of returns the results for one workload, indexed by worker configuration and then by locking
// approach. It also returns the largest of those values.
func (f metrics) of(load labeledName) (panels [][]float64, largest float64, err error) {
	for _, shape := range shapes {
		benchmark := "ContentionKeys/" + shape.name + "/" + load.name
		var bars []float64
		for _, contender := range contenders {
			value := f[benchmark][contender.name+"/ideal"]
			if value <= 0 {
				return nil, 0, fmt.Errorf("%s has no figure for %s; run make bench BENCH=Contention", benchmark, contender.name)
			}
			bars, largest = append(bars, value), max(largest, value)
		}
		panels = append(panels, bars)
	}
	return panels, largest, nil
}

// canvas accumulates the SVG elements of the chart.
type canvas struct{ strings.Builder }

func (c *canvas) open(width, height int) {
	const head = `<svg xmlns="http://www.w3.org/2000/svg" width="%[1]d" height="%[2]d" viewBox="0 0 %[1]d %[2]d"
 font-family="sans-serif" font-size="14" fill="#1c1f23">
<title>Latency while keys are busy</title>
<rect width="%[1]d" height="%[2]d" fill="#fff"/>
`
	fmt.Fprintf(c, head, width, height)
}

func (c *canvas) text(x, y int, text string) {
	fmt.Fprintf(c, `<text x="%d" y="%d">%s</text>`+"\n", x, y, text)
}

// row draws the panels for one workload. All of the panels use the same scale, which is the length
// in pixels of a bar for the ideal latency.
func (c *canvas) row(top int, title string, panels [][]float64, scale float64) {
	c.text(margin, top, `<tspan font-weight="bold">`+title+`</tspan>`)
	for i, contender := range contenders {
		c.text(margin, top+(i+2)*lineHeight, contender.label)
	}
	for column, bars := range panels {
		left := labelWidth + column*panelWidth
		c.text(left, top+lineHeight, shapes[column].label)
		for i, value := range bars {
			colour := "#b4bcc6"
			if contenders[i].name == "sidecar" {
				colour = "#3d8bd9"
			}
			baseline, length := top+(i+2)*lineHeight, int(math.Round(value*scale))
			fmt.Fprintf(c, `<rect x="%d" y="%d" width="%d" height="16" fill="%s"/>`+"\n", left, baseline-13, length, colour)
			c.text(left+length+6, baseline, fmt.Sprintf("%.1f", value))
		}
		const ideal = `<path d="M%.0f %dv%d" stroke="#1c1f23" stroke-dasharray="3"/>` + "\n"
		fmt.Fprintf(c, ideal, float64(left)+scale, top+lineHeight+6, len(bars)*lineHeight)
	}
}
