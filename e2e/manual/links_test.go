package manual

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	// markdownLink is a link whose path is relative to its file.
	markdownLink = regexp.MustCompile(`\]\(([^)\s:]+)\)`)
	// pagePath is how code, comments, alerts and units name a page.
	pagePath = regexp.MustCompile(`\b(?:docs/(?:design/)?[\w-]+|deploy/(?:\w+/)?README)\.md(?:#[\w-]+)?`)
	// codeFence matches a fenced code block, including its fences.
	codeFence = regexp.MustCompile("(?ms)^ *```.*?^ *```")
)

// indexPage lists all other pages of the manual.
const indexPage = "docs/README.md"

// sourceFiles returns the text of each file of the checkout. Recorded releases keep the names of their own pages.
func sourceFiles(t *testing.T) map[string]string {
	t.Helper()
	skipped := []string{".git", ".cache", "bin", "dist", "e2e/testdata/releases"}
	files := map[string]string{}
	require.NoError(t, filepath.WalkDir(".", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && (slices.Contains(skipped, path) || d.Name() == "node_modules"):
			return fs.SkipDir
		case !d.Type().IsRegular():
			return nil
		}
		text, err := os.ReadFile(path)
		files[path] = string(text)
		return err
	}))
	return files
}

// anchors returns the names by which links reach the headings of a page. A line in a code block,
// such as a shell comment, is not a heading.
func anchors(page string) (names []string) {
	odd := regexp.MustCompile(`[^\p{L}\p{N} _-]`)
	page = codeFence.ReplaceAllString(page, "")
	for _, h := range regexp.MustCompile(`(?m)^#+ (.*)$`).FindAllStringSubmatch(page, -1) {
		names = append(names, strings.ReplaceAll(odd.ReplaceAllString(strings.ToLower(h[1]), ""), " ", "-"))
	}
	return names
}

// linksOf returns the files and headings that a file names, by their paths from the checkout.
func linksOf(path, text string) []string {
	links := pagePath.FindAllString(text, -1)
	if filepath.Ext(path) != ".md" {
		return links
	}
	for _, m := range markdownLink.FindAllStringSubmatch(text, -1) {
		if strings.HasPrefix(m[1], "#") {
			links = append(links, path+m[1])
		} else {
			links = append(links, filepath.Join(filepath.Dir(path), m[1]))
		}
	}
	return links
}

func TestCommentsInCodeBlocksAreNotAnchors(t *testing.T) {
	t.Parallel()
	const page = "# Title\n```sh\n# fenced\n```\n## Run `dev`\n    # indented\n```\n# fenced again\n```\n"

	assert.Equal(t, []string{"title", "run-dev"}, anchors(page))
}

func TestEveryLinkInTheTreeResolves(t *testing.T) {
	t.Parallel()
	files, found := sourceFiles(t), 0

	for path, text := range files {
		for _, link := range linksOf(path, text) {
			found++
			file, anchor, _ := strings.Cut(link, "#")
			if _, err := os.Stat(file); err != nil {
				t.Errorf("%s names %s, which is not there", path, link)
			} else if anchor != "" && !slices.Contains(anchors(files[file]), anchor) {
				t.Errorf("%s names %s, which has no such heading", path, link)
			}
		}
	}

	assert.Greater(t, found, 300)
}

func TestIndexListsEveryPage(t *testing.T) {
	t.Parallel()
	files := sourceFiles(t)
	pages, err := filepath.Glob("docs/*.md")
	require.NoError(t, err)
	require.Contains(t, pages, indexPage)
	// A link in the index's introduction doesn't count as an entry.
	entries := regexp.MustCompile(`(?m)^- \[.*?\)`).FindAllString(files[indexPage], -1)
	listed := linksOf(indexPage, strings.Join(entries, "\n"))

	assert.Contains(t, files["README.md"], "("+indexPage+")")
	for _, page := range pages {
		if page != indexPage {
			assert.Contains(t, listed, page, "%s has no entry for %s", indexPage, page)
		}
		assert.NotRegexp(t, `go doc \./`, files[page], "%s sends its reader to a tool that needs Go", page)
		assert.NotContains(t, files[page], "doc.go)", "%s continues in the source", page)
	}
}

func TestPagesAreNamedAfterTheirTitles(t *testing.T) {
	t.Parallel()
	files := sourceFiles(t)
	pages, err := filepath.Glob("docs/*.md")
	require.NoError(t, err)
	require.NotEmpty(t, pages)

	for _, page := range pages {
		if page == indexPage {
			continue
		}
		title, name := anchors(files[page])[0], strings.TrimSuffix(filepath.Base(page), ".md")
		assert.Subset(t, strings.Split(title, "-"), strings.Split(name, "-"), page)
	}
}

func TestRunbookExplainsEveryAlert(t *testing.T) {
	t.Parallel()
	files := sourceFiles(t)
	alerts := regexp.MustCompile(`- alert: (\w+)`).FindAllStringSubmatch(files["deploy/prometheus/fencerider.rules.yaml"], -1)
	require.NotEmpty(t, alerts)

	for _, alert := range alerts {
		assert.Contains(t, files["docs/runbook.md"], "`"+alert[1]+"`", "docs/runbook.md lacks the alert %s", alert[1])
	}
}
