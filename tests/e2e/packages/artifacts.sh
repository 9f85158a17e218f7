#!/bin/bash
# Packs the programs in $BIN with `xtask dist`, and reads each artifact with the tool that its users have. Needs root, to run the image.
set -euo pipefail
trap 'echo "failed at line $LINENO: $BASH_COMMAND" >&2' ERR
# The scratch directory is in memory of a private mount namespace, so it disappears with this script.
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=1 exec unshare --mount bash "$0"
mount -t tmpfs scratch /mnt
cd /mnt
PATH=$KUBERNETES_TOOLS/bin:$PATH
export TMPDIR=/mnt
dist() { "$BIN/xtask" dist "$@"; }
programs=(d7y d7y-manager d7y-peer d7y-scheduler d7y-snapshotter)
version=$("$BIN/d7y" --version | cut -d' ' -f2)
machine=$(uname -m)
architecture=$(dpkg --print-architecture)

# rejects MESSAGE OPTION...: dist fails with the message and writes nothing.
rejects() {
    if dist --output rejected "${@:2}" 2>error; then false; fi
    grep -F -- "$1" error
    [ -z "$(ls -A rejected)" ]
}

# has_programs DIRECTORY: the programs there are those of the tarball.
has_programs() {
    for name in "${programs[@]}"; do
        cmp "$1/$name" "$top/bin/$name"
        [ "$(stat -c '%a %u' "$1/$name")" = "755 0" ]
    done
}

echo "--- wrong input"
mkdir new-glibc
# arc4random came with glibc 2.36.
echo 'unsigned arc4random(void); int main(void) { return arc4random() == 0; }' | cc -x c -o new-glibc/d7y -
for name in "${programs[@]:1}"; do cp new-glibc/d7y "new-glibc/$name"; done
rejects "need glibc 2.36" --programs new-glibc --only deb
rejects "must hold PEM certificates" --programs new-glibc --only image --quick --extra-ca /etc/os-release
rm new-glibc/d7y-peer
rejects "new-glibc/d7y-peer" --programs new-glibc --only deb --quick

(umask 077 && dist --programs "$BIN" --quick --output out)
(cd out && sha256sum --check --strict SHA256SUMS)
[ "$(wc -l <out/SHA256SUMS)" = 8 ]
jq -e '.bomFormat == "CycloneDX"' out/d7y.cdx.json

echo "--- tarball and symbols"
top=d7y-$version-linux-$machine
tar -xf "out/$top.tar"
tar -xf "out/$top-symbols.tar"
(cd "$top" && sha256sum --check SHA256SUMS) >checked
for file in bin/d7y bin/d7y-snapshotter systemd/d7y-peer.service LICENSE d7y.cdx.json; do grep -x "$file: OK" checked; done
for name in "${programs[@]}"; do
    [ "$("$top/bin/$name" --version)" = "$("$BIN/$name" --version)" ]
    [[ $(readelf --sections "$top/bin/$name") != *.symtab* ]]
    [[ $(readelf --sections "$top-symbols/$name.debug" 2>/dev/null) = *.symtab* ]]
    [[ $(readelf --string-dump .gnu_debuglink "$top/bin/$name") = *"$name.debug"* ]]
done

echo "--- deb"
deb=out/d7y_${version}_$architecture.deb
[ "$(dpkg-deb --show --showformat "\${Package} \${Version} \${Architecture}" "$deb")" = "d7y $version $architecture" ]
dpkg-deb --field "$deb" Depends | grep -E 'libc6 \(>= 2\.[0-9]+\)'
dpkg-deb --raw-extract "$deb" deb
has_programs deb/usr/bin
[ -x deb/DEBIAN/postinst ]
[ -x deb/DEBIAN/prerm ]
rm -r deb

echo "--- rpm"
rpm=out/d7y-$version-1.$machine.rpm
[ "$(rpm --query --queryformat '%{NAME} %{VERSION} %{ARCH}' --package "$rpm")" = "d7y $version $machine" ]
rpm --query --requires --package "$rpm" | grep -E '^glibc >= 2\.[0-9]+$'
rpm --query --scripts --package "$rpm" | grep 'this host still uses d7y'
rpm --root /mnt/rpm --install --nodeps --noscripts "$rpm"
has_programs rpm/usr/bin
rm -r rpm

echo "--- image"
image=oci-archive:out/d7y-$version-$architecture.oci.tar
skopeo --tmpdir /mnt --insecure-policy copy --quiet --dest-oci-accept-uncompressed-layers "$image" oci:layout:d7y
skopeo inspect --config oci:layout:d7y | jq -e --arg wanted "$architecture" '.config.User == "65532:65532" and .architecture == $wanted'
umoci raw unpack --image layout:d7y root
has_programs root/usr/local/bin
[ "$(grep -c 'BEGIN CERTIFICATE' root/etc/ssl/certs/ca-certificates.crt)" -gt 100 ]
[ "$(stat -c '%u %a' root/var/lib/d7y root/tmp | xargs)" = "65532 755 0 1777" ]
for name in "${programs[@]}"; do chroot --userspec 65532:65532 root "/usr/local/bin/$name" --version; done

echo "--- node image"
image=oci-archive:out/d7y-node-$version-$architecture.oci.tar
skopeo --tmpdir /mnt --insecure-policy copy --quiet --dest-oci-accept-uncompressed-layers "$image" oci:layout:node
rm -r root
umoci raw unpack --image layout:node root
[ "$(cd root/usr/local/bin && echo *)" = "d7y d7y-peer d7y-snapshotter" ]
chroot root /usr/local/bin/d7y --version

echo "--- chart"
helm show chart "out/d7y-$version.tgz" | grep -x "appVersion: $version"
helm template d7y "out/d7y-$version.tgz" --namespace d7y | grep -E "image: \"?localhost/d7y:$version"
