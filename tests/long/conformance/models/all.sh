# Installs the outside tools and has each judge d7y, or those that are named. As root, after `cargo xtask test`.
set -eu
here=$(dirname "$0") failed=0
[ $# != 0 ] || set -- loaders serving modelpack juicefs hadoop s3-suites
bash "$here/install-serving.sh"
bash "$here/install-modelpack.sh"
bash "$here/install-s3.sh"
for judge; do
    bash "$here/$judge.sh" || { echo "FAILED: $judge"; failed=$((failed + 1)); }
done
echo "$(($# - failed)) passed, $failed failed"
[ $failed = 0 ]
