apiVersion: v2
name: d7y
description: Starts containers before their images have been downloaded
type: application
version: 0.6.0
appVersion: 0.6.0
# From 1.30 on, a service account token names its pod's Node.
kubeVersion: ">=1.30.0-0"
