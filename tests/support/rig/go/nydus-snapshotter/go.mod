module d7y.io/tools/nydus-snapshotter

go 1.27

require github.com/containerd/nydus-snapshotter v0.16.1
