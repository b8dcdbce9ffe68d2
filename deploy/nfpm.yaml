# The .deb and the .rpm. release.sh runs nfpm with this file, in the folder of the files that it names.
name: fencerider
arch: ${ARCH}
version: ${VERSION}
release: 1
section: net
maintainer: Fencerider's authors
homepage: https://github.com/starintel/fencerider
license: Apache-2.0
description: |-
  sidecar that fences the writes of workers to CouchDB and RabbitMQ
  Fencerider holds a worker's lease in Valkey, and lets a write or a publish
  through only under the current lease. The manual, examples and set-up
  scripts are in /usr/share/fencerider.
recommends: [ca-certificates]
rpm:
  buildhost: reproducible
contents:
  - {src: fencerider, dst: /usr/bin/fencerider}
  # Not in /usr/share/doc, which small images leave out.
  - {src: share, dst: /usr/share/fencerider, type: tree}
  # rpm removes only the folders that a package names.
  - {dst: /usr/share/doc/fencerider, type: dir}
  - {src: share/LICENSE, dst: /usr/share/doc/fencerider/copyright, packager: deb}
  - {src: share/THIRD-PARTY-NOTICES, dst: /usr/share/doc/fencerider/THIRD-PARTY-NOTICES}
  - {src: share/deploy/systemd/fencerider@.service, dst: /usr/lib/systemd/system/fencerider@.service}
  - {src: share/deploy/systemd/queue-worker@.service, dst: /usr/lib/systemd/system/queue-worker@.service}
  - {dst: /etc/fencerider, type: dir}
  - {src: man/man1/*, dst: /usr/share/man/man1/}
  - {src: completions/fencerider.bash, dst: /usr/share/bash-completion/completions/fencerider}
  - {src: completions/fencerider.fish, dst: /usr/share/fish/vendor_completions.d/fencerider.fish}
  - {src: completions/fencerider.zsh, dst: /usr/share/zsh/vendor-completions/_fencerider, packager: deb}
  - {src: completions/fencerider.zsh, dst: /usr/share/zsh/site-functions/_fencerider, packager: rpm}
