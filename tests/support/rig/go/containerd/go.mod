module d7y.io/tools/containerd

go 1.27

require github.com/containerd/containerd/v2 v2.4.4
