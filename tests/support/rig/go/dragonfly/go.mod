module d7y.io/tools/dragonfly

go 1.27

require d7y.io/dragonfly/v2 v2.5.1
