package main

import (
	"encoding/xml"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestBarLengthsMatchValues(t *testing.T) {
	const row = `{"benchmark": "ContentionKeys/%s/%s",
		"figures": {"sidecar/ideal": 1.5, "lock/ideal": 24, "requeue/ideal": 1, "postgres/ideal": 12, "hash/ideal": 3}}`
	var rows []string
	for _, load := range loads {
		for _, shape := range shapes {
			rows = append(rows, fmt.Sprintf(row, shape.name, load.name))
		}
	}

	image, err := draw(strings.NewReader("[" + strings.Join(rows, ",") + "]"))

	require.NoError(t, err)
	type rect struct {
		Width int `xml:"width,attr"`
	}
	var svg struct {
		Rects []rect `xml:"rect"`
	}
	require.NoError(t, xml.Unmarshal([]byte(image), &svg))
	assert.Equal(t, []rect{{15}, {240}, {10}, {120}, {30}}, svg.Rects[1:6], "the first bars behind the background")
}

func TestRunWithoutTheBenchmarkGivesNoChart(t *testing.T) {
	_, err := draw(strings.NewReader("[]"))

	assert.ErrorContains(t, err, "run make bench BENCH=Contention")
}
