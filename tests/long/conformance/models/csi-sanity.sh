# shellcheck shell=bash
# csi-sanity tests the driver of model volumes. The driver serves inline volumes only, so it has no Controller service.
# No spec can therefore publish a volume. tests/e2e/models/volumes.sh tests that.
. "$(dirname "$0")/../../../e2e/models/lab.sh"
# shellcheck source=../../../e2e/models/driver.sh
. "$HERE/driver.sh"
# Three specs of the Identity service and seven of the Node service. The others skip themselves for lack of a capability.
EXPECTED_SPECS=10
# This spec calls CreateVolume without checking that the driver has a Controller service.
NEEDS_CONTROLLER='NodeUnpublishVolume should remove target path'

peer one
start_driver
"${JUDGES%/*}/csi-test/csi-sanity" --csi.endpoint "unix://$DRIVER" --csi.mountdir ~/target --csi.stagingdir ~/staging \
    --ginkgo.focus 'Identity Service|Node Service' --ginkgo.skip "$NEEDS_CONTROLLER" \
    --ginkgo.no-color --ginkgo.json-report report.json >sanity.txt || { cat sanity.txt >&2; exit 1; }
passed=$(jq '[.[].SpecReports[] | select(.LeafNodeType == "It" and .State == "passed")] | length' report.json)
is "$passed" = $EXPECTED_SPECS
echo "csi-sanity: $passed specs passed"
