version: 2
updates:
  - package-ecosystem: gomod
    directory: /
    schedule:
      interval: weekly
    groups:
      modules:
        update-types: [minor, patch]
    ignore:
      # This version prints every switch in the help as --name[=true|false]. Without "=", a version means a range.
      - dependency-name: github.com/spf13/pflag
        versions: ["= 1.1.0"]

  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly

  - package-ecosystem: docker
    directory: /
    schedule:
      interval: monthly
