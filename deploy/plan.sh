# test.sh sources this file. It reads e2e/plan.txt, which says when each test runs.
# shellcheck shell=bash

# planned STAGE PART: prints the tests of those rows, as the table has them. Both arguments are patterns.
planned() { awk -v stage="^($1)\$" -v part="^($2)\$" '$1 ~ stage && $2 ~ part { print $3 }' e2e/plan.txt; }

# planned_packages STAGE PART: prints the packages of those rows, in the table's order.
planned_packages() { planned "$@" | sed -E 's/:.*//; s#/[^/]*_test\.go$##; s#^#./#' | awk '!seen[$0]++'; }

# single_tests STAGE PART: prints the tests that have a row of their own, without the rows for subtests.
single_tests() { planned "$@" | sed -nE 's/^[^:]*:(\w+)$/\1/p' | awk '!seen[$0]++'; }

# planned_pattern STAGE PART: prints the pattern for go test -run that selects the files and tests of those rows.
# For whole packages, the pattern is empty.
planned_pattern() {
  local row
  planned "$@" | while read -r row; do
    case $row in
      *:*) echo "${row#*:}" ;;
      *_test.go) grep -hoE '^func Test\w+' "$row" | cut -c6- ;;
    esac
  done | as_pattern
}

# as_pattern: joins the names of tests on standard input to a pattern that matches only those.
as_pattern() { sed 's#/#$/^#g; s#.*#^&$#' | paste -sd'|'; }
