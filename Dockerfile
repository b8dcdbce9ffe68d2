# The sidecar as a container: one static binary, no shell, an unprivileged user.
#
#   docker build --build-arg VERSION=$(git describe --tags --always) -t fencerider .
#
# A release's copy of this file has its version and its commit as defaults.
ARG VERSION=devel
ARG REVISION=

FROM golang:1.27.5 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG VERSION
# Any user may run the sidecar, so any user may write to the folders of its sockets and of its temporary files.
RUN CGO_ENABLED=0 go build -trimpath -o /out/fencerider \
      -ldflags="-s -w -X github.com/starintel/fencerider/cmd/fencerider/internal/app.givenVersion=$VERSION" ./cmd/fencerider \
 && mkdir -p /out/run/fencerider /out/tmp /out/usr/share/doc/fencerider \
 && chmod 1777 /out/run/fencerider /out/tmp \
 && cp LICENSE /out/usr/share/doc/fencerider/ \
 && deploy/notices.sh >/out/usr/share/doc/fencerider/THIRD-PARTY-NOTICES

# The worker of deploy/compose.yaml: an image with its own user, and with the binary for `fencerider follow`.
FROM debian:12-slim AS worker
RUN apt-get update && apt-get install -y --no-install-recommends python3-pika amqp-tools curl
COPY --from=build /out/fencerider /usr/local/bin/fencerider
COPY --from=build /out/usr/share/doc/fencerider /usr/share/doc/fencerider
COPY deploy/examples/orders /worker
COPY leaseclient/python/fencerider /worker/fencerider
WORKDIR /worker
USER 1000:1000

FROM scratch
ARG VERSION
ARG REVISION
LABEL org.opencontainers.image.title="Fencerider" \
      org.opencontainers.image.description="Sidecar that fences the writes of workers to CouchDB and RabbitMQ" \
      org.opencontainers.image.source="https://github.com/starintel/fencerider" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="$VERSION" \
      org.opencontainers.image.revision="$REVISION"
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=build /out /
USER 65532:65532
HEALTHCHECK --interval=5s --timeout=4s --start-period=10s CMD ["/fencerider", "wait", "--max", "3s"]
ENTRYPOINT ["/fencerider"]
CMD ["run"]
