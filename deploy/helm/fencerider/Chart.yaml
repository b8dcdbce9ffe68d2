apiVersion: v2
name: fencerider
description: Settings, policies and set-up that the Fencerider sidecars of a namespace share
type: application
# A release writes its own number here.
version: 0.0.0-devel
appVersion: devel
kubeVersion: ">=1.29.0-0"
