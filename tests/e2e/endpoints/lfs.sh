# git-lfs through the proxy, by decrypted HTTPS: the batch call passes, and the signed URLs that it gives share one copy.
. "$(dirname "$0")/lab.sh"
random weights 2000001
oid=$(sha256 weights) && install -D weights "www/objects/$oid"
href="https://files.example/objects/$oid?Expires=1&Signature=\$request_id"
site "location = /lfs/objects/batch {
    default_type application/vnd.git-lfs+json;
    return 200 '{\"objects\": [{\"oid\": \"$oid\", \"size\": 2000001, \"authenticated\": true, \"actions\": {\"download\": {\"href\": \"$href\"}}}]}';
}"
swarm "$PROXYING"

git config --global user.name lab && git config --global user.email lab@example.org
git lfs install --skip-repo >/dev/null
git init -q repository && cp weights repository
(cd repository && git lfs track weights && git config -f .lfsconfig lfs.url https://files.example/lfs && git add . && git commit -qm weights)
for node in one two; do
    at $node proxy ca >ca
    (eval "$(at $node proxy env)" && GIT_SSL_CAINFO=~/ca git clone -q repository $node.clone)
    cmp weights $node.clone/weights
done
is "$(received one origin) $(received two origin)" = "0 0"
# One copy and a byte for each signature. Each of the two holders that the second node asks checks its signature with one more byte.
is "$(sent /objects/)" -ge 2000004
is "$(sent /objects/)" -le 2000005
