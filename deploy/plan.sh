# test.sh sources this file. It reads e2e/plan.txt, which says when each test runs.
# shellcheck shell=bash

# planned STAGE PART: prints the tests of those rows, as the table has them. Both arguments are patterns.
planned() { awk -v stage="^($1)\$" -v part="^($2)\$" '$1 ~ stage && $2 ~ part { print $3 }' e2e/plan.txt; }

# unlisted_files prints the test files of package e2e that have no row of their own.
unlisted_files() { printf '%s\n' e2e/*_test.go | grep -vxFf <(planned 'test|gate' '.*'); }

# planned_packages STAGE PART: prints the packages of those rows, in the table's order.
planned_packages() { planned "$@" | sed -E 's/:.*//; s#/[^/]*_test\.go$##; s#^#./#' | awk '!seen[$0]++'; }

# single_tests STAGE PART: prints the tests that have a row of their own, without the rows for subtests.
single_tests() { planned "$@" | sed -nE 's/^[^:]*:(\w+)$/\1/p' | awk '!seen[$0]++'; }

# planned_pattern STAGE PART: prints the pattern for go test -run that selects the files and tests of those rows.
# The row for e2e selects its unlisted files. For other whole packages, the pattern is empty.
planned_pattern() {
  local row
  planned "$@" | while read -r row; do
    case $row in
      *:*) echo "${row#*:}" ;;
      *_test.go) tests_in <<<"$row" ;;
      e2e) unlisted_files | tests_in ;;
    esac
  done | as_pattern
}

# tests_in: prints the tests of the files that standard input names.
tests_in() { xargs sed -nE '/^func TestMain\(/d; s/^func (Test\w+).*/\1/p'; }

# as_pattern: joins the names of tests on standard input to a pattern that matches only those.
as_pattern() { sed 's#/#$/^#g; s#.*#^&$#' | paste -sd'|'; }
