# crane and oras, which know no mirrors, name the registry in the path.
. "$(dirname "$0")/lab.sh"
hub; swarm "$MIRRORING"
image library/app; image team/private
ONE=127.0.0.1:4201/registry.example TWO=127.0.0.1:4301/registry.example

for node in $ONE $TWO; do
    crane export $node/library/app:1 - | tar -xO data | cmp - images/library/app/data
    crane validate --remote $node/library/app:1
    is "$(crane ls $node/library/app) $(crane digest $node/library/app:1)" = "1 $(crane digest $REGISTRY/library/app:1)"
done
is "$(readers library/app)" = d7y

random sbom 2000001
oras attach --plain-http --artifact-type application/x.sbom $REGISTRY/library/app:1 sbom >/dev/null
for way in api tag; do
    oras cp -r --from-plain-http --from-distribution-spec v1.1-referrers-$way --to-oci-layout $ONE/library/app:1 $way:1 >/dev/null
    cmp sbom "$way/blobs/sha256/$(sha256 sbom)"
done
found=$(oras discover --plain-http --artifact-type application/x.sbom $TWO/library/app:1 --format json | grep -o 'sha256:[0-9a-f]*' | tail -n 1)
oras pull --plain-http "$TWO/library/app@$found" -o got >/dev/null
cmp sbom got/sbom
is "$(readers library/app)" = "d7y d7y"

with_crane() { crane export "$1/team/private:1" - | tar -xO data | cmp - images/team/private/data; }
with_oras() { oras cp --from-plain-http --to-oci-layout "$1/team/private:1" "$(mktemp -dp .):1" >/dev/null; }
mkdir -p .docker && echo '{"auths": {"127.0.0.1:4201": {"auth": "dXNlcjpzZWNyZXQ="}}}' >.docker/config.json
with_crane $ONE
with_oras $ONE
refused UNAUTHORIZED with_crane $TWO
refused "401\|[Uu]nauthorized" with_oras $TWO
is "$(readers team/private) $(received one origin) $(received two origin)" = "d7y 0 0"
