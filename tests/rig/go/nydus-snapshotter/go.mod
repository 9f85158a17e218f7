module d7y.io/tools/nydus-snapshotter

go 1.25.13

require github.com/containerd/nydus-snapshotter v0.16.1
