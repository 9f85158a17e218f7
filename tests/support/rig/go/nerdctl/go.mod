module d7y.io/tools/nerdctl

go 1.27

require github.com/containerd/nerdctl/v2 v2.4.5
