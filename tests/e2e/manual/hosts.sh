# shellcheck shell=bash
# The hosts, images and model hub that the pages assume. They are parts of a cluster without Kubernetes (../../kubernetes/cluster.sh).

HUB=192.0.2.1:8000
MODEL=sentence-transformers/all-MiniLM-L6-v2
# Runs before each command. The reader is in the directory of the programs.
PROFILE="cd /share/programs; export PYTHONPATH=/share/python"

# prepare HOST: boots a host that has containerd, nerdctl and the CNI plugins, but no d7y. n1 is first.example.
prepare() {
    [ ! -e "$1/booted" ] || return 0
    if [ ! -d share/programs ]; then
        mkdir share/programs
        cp "$BIN"/d7y{,-peer,-snapshotter,-scheduler,-manager} share/programs/
        cp "$TOOLS/nerdctl" share/
    fi
    cluster boot "$1"
    cluster on "$1" sh -e <<END
echo "192.0.2.11 first.example" >>/etc/hosts
ln -s /share/nerdctl /usr/local/bin/
mkdir /etc/nerdctl
printf '%s\n' 'cgroup_manager = "cgroupfs"' 'cni_path = "/opt/kubernetes/lib/cni"' >/etc/nerdctl/nerdctl.toml
END
}

# push_image NAME:TAG ENTRYPOINT: pushes busybox and a random file /data to registry.test.
push_image() {
    mkdir -p "images/$1"
    head -c "$DATA_BYTES" /dev/urandom >"images/$1/data"
    cp -a base/. "images/$1"
    ENTRYPOINT=$2 cluster push "$1" "images/$1"
}

# Serves a small model with the real one's file names and number of tensors, and gives the hosts the Python packages that load it.
start_hub() {
    local weights=www/signed/weights bytes digest file entries=''
    mkdir -p www/{signed,small/1_Pooling} share/python
    # The hosts have Debian's Python and NumPy. safetensors uses Python's stable ABI.
    cp -a "$TOOLS"/python/lib/python3*/site-packages/safetensors* share/python/
    "$TOOLS/python/bin/python" - "$weights" <<'END'
import sys, numpy, safetensors.numpy
safetensors.numpy.save_file({str(name): numpy.random.default_rng().random(1 << 15, "float32") for name in range(104)}, sys.argv[1])
END
    bytes=$(stat -c %s "$weights")
    digest=$(sha256sum "$weights" | cut -c-64)
    for file in README.md vocab.txt {1_Pooling/config,config,config_sentence_transformers,modules}.json \
        {sentence_bert_config,special_tokens_map,tokenizer,tokenizer_config}.json; do
        echo '{}' >"www/small/$file"
        entries+=",{\"path\": \"$file\", \"size\": 3}"
    done
    echo '{"sha": "0123abcd", "siblings": []}' >www/info.json
    echo "[${entries#,}]" >www/tree.json
    echo "[{\"path\": \"model.safetensors\", \"size\": $bytes, \"lfs\": {\"oid\": \"$digest\"}}]" >www/tree2.json
    sed "/ssl/d; /GatedRepo/d; s|org/model|$MODEL|; s/@HTTP@/$HUB/; s/@COMMIT@/0123abcd/; s/@DIGEST@/$digest/; s/@BYTES@/$bytes/" \
        "$HERE/../integration/swarm/endpoints/nginx.conf" >nginx.conf
    nginx -e error.log -c nginx.conf -p "$LAB" &>log/nginx </dev/null &
    await curl -sSf "http://$HUB/ping"
    PROFILE+=" D7Y_PEER__HUB__ENDPOINT=http://$HUB/hub"
}
