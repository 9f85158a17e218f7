module d7y.io/tools/nerdctl

go 1.27

require github.com/containerd/nerdctl/v2 v2.1.2

// nerdctl's own version of this panics when it is built with Go 1.27, whose gzip writes a shorter footer.
require github.com/containerd/stargz-snapshotter/estargz v0.19.1
