# shellcheck shell=bash
# A volume whose origin exceeds a limit fails with that limit's name, while each process has 512 MiB. A large model still works.
# In a debug build on x86-64, the mount's peak in those cases is 130 MiB by `time -f %M`, and 205 MiB for a hub's listing that just fits.
# With the argument `short`, each limit is tried with one kind of origin, and fewer volumes fail at once.
FORM=${1:-full} LIMIT=600
. "$(dirname "$0")/lab.sh"
. "$HERE/driver.sh"
URL=http://127.0.0.1:8200
python3 "$HERE/excessive.py" 127.0.0.1 2>origin.log &
await curl -s $URL
ORIGINS="origin: {registries: [{host: '127.0.0.1:8200', scheme: http}]}"
# The limit counts the stack of each thread.
export TOKIO_WORKER_THREADS=2
peer seed; peer one; start_driver
# The mounts inherit it from the snapshotter.
for daemon in seed one snapshotter; do prlimit --pid "${PID[$daemon]}" --data=$((512 << 20)); done

# volume POD KIND CASE [ATTRIBUTE]...
volume() {
    local with
    case $2 in
    hf | ms) with=("source=$2://org/case-$3" "endpoint=$URL/hub") ;;
    s3) with=("source=s3://case-$3/" "endpoint=$URL" +AWS_ACCESS_KEY_ID=id +AWS_SECRET_ACCESS_KEY=key) ;;
    abs) with=("source=abs://case-$3/" "endpoint=$URL" +AZURE_STORAGE_ACCOUNT_NAME=id +AZURE_STORAGE_ACCOUNT_KEY=a2V5) ;;
    sts) with=(source=s3://bucket/ "endpoint=$URL" "stsEndpoint=$URL/case-$3" roleArn=role
        'csi.storage.k8s.io/serviceAccount.tokens={"sts.amazonaws.com": {"token": "e30.e30.e30"}}') ;;
    http) with=("source=$URL/case-$3/") ;;
    oci) with=("source=oci://${URL#*//}/case-$3:1") ;;
    esac
    publish "$1" "${with[@]}" "${@:4}"
}

while read -r answer kinds words; do
    [ "$FORM" = full ] || kinds=${kinds%%,*}
    for kind in ${kinds//,/ }; do
        echo "$kind $answer" >>cases.log
        refused "$words" volume none "$kind" "$answer"
        is "$(grep grpc-message said | wc -c)" -lt 1024
    done
done <<END
fields hf,s3,http 67108864 bytes in all pages
objects hf,ms bytes of memory for one page
pages hf,s3 2000 pages
entries hf,s3,http 100000 entries
names s3 33554432 bytes in all URLs
name hf,ms,s3,http 8192 bytes in one URL
path hf,oci 1024 bytes and 32 levels
deep s3 1024 bytes and 32 levels
files hf 4096 files
markup http no files are listed
commit hf commit of more than 128 bytes
etag ms,http ETag and date exceed
url ms URL exceeds
urls ms URLs and headers exceed
body hf,ms,abs,http more than 8388608 bytes
body sts more than 65536 bytes
body oci larger than 4 MiB
error hf,s3,abs,sts,oci 403
END

# Many at once.
pods=() count=8
[ "$FORM" = full ] || count=3
for number in $(seq $count); do
    volume "many-$number" hf "fields$number" 2>"many-$number.said" &
    pods+=($!)
done
wait "${pods[@]}" || true
is "$(grep -l 'bytes in all pages' many-*.said | wc -l)" = $count

# A usual model has up to 50 files.
for kind in hf s3 http; do
    volume $kind $kind large
    is "$(cat pods/$kind/mount/* | tr -dc x | wc -c)" = 500
    volume $kind $kind large complete=true
    unpublish $kind
done
for daemon in seed one snapshotter; do kill -0 "${PID[$daemon]}"; done
