# The sidecar as a container: one static binary, no shell, an unprivileged user.
FROM golang:1.26.8 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
RUN CGO_ENABLED=0 go build -trimpath -ldflags='-s -w' -o /fencerider ./cmd/fencerider \
 && mkdir -p /out/run/fencerider /out/tmp /out/licenses \
 && cp LICENSE /out/licenses/ \
 && deploy/notices.sh >/out/licenses/THIRD-PARTY-NOTICES

# A worker of deploy/compose.yaml: any image, with the binary for `fencerider follow`.
FROM curlimages/curl:8.10.1 AS worker
COPY --from=build /fencerider /usr/local/bin/fencerider
COPY --from=build /out/licenses /usr/share/doc/fencerider

FROM scratch
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=build /fencerider /fencerider
COPY --from=build /out/licenses /usr/share/doc/fencerider
COPY --from=build --chown=65532:65532 /out/run/fencerider /run/fencerider
# Streamed attachments and large messages wait in temporary files.
COPY --from=build --chown=65532:65532 /out/tmp /tmp
USER 65532:65532
HEALTHCHECK --interval=5s --timeout=4s --start-period=10s CMD ["/fencerider", "wait", "--max", "3s"]
ENTRYPOINT ["/fencerider"]
CMD ["run"]
