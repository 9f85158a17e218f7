# The clients of ModelScope and of Xet at the peer's endpoint.
. "$(dirname "$0")/lab.sh"
bytes=70000001 && random www/signed/weights $bytes && digest=$(sha256 www/signed/weights)
small_socket_buffers; web; peer seed; HUB='listen: 127.0.0.1:4201, xetFrom: 1MiB' peer one; peer two
eval "$(at one proxy env)"
status() { curl -s -o /dev/null -w '%{http_code}' "$@"; }
# copies N: the weights have left the hub N times. A test of ranges, and the socket buffers of a response that they replace, come on top.
copies() {
    is "$(received seed origin) $(received one origin) $(received two origin)" = "$(($1 * bytes)) 0 0"
    is "$(sent /signed/)" -lt $(($1 * bytes * 105 / 100))
}

echo '{"Code": 200, "Success": true, "Data": {"Files": [{"Type": "tree", "Path": "sub"},
  {"Type": "blob", "Path": "sub/w", "Size": '$bytes', "Revision": "0123abc", "Sha256": "'"$digest"'"}]}}' >www/files.json
export MODELSCOPE_API_TOKEN=ms_good
python -c 'import modelscope_hub as hub; hub.HubApi().download_repo("org/model", "model", local_dir="theirs")'
at one get ms://org/model -o ours 2>&1 | grep "already cached"
at two mount ms://org/model/sub/w mounted
for got in theirs/sub ours/sub mounted; do cmp $got/w www/signed/weights; done
copies 1
is "$(status "$MODELSCOPE_ENDPOINT/api/v1/models/org/model/repo?FilePath=sub/w")" = 403
MODELSCOPE_API_TOKEN=other refused 403 at one get ms://org/model -o none
refused "no such file" at one get ms://org/model/sub
# Nothing that was meant for one hub reaches the other.
is "$(curl -s -o /dev/null -w '%{redirect_url}' "$MODELSCOPE_ENDPOINT/old")" = "$MODELSCOPE_ENDPOINT/new"
is "$(status "$HF_ENDPOINT/api/v1/login") $(status --path-as-is "$MODELSCOPE_ENDPOINT/../hub/a")" = "400 400"

# With this limit huggingface_hub takes it as it does a file of over 50 GB. The peer is killed on the way.
echo "$SLOW" >>seed.yaml && kill -HUP "${PID[seed]}"
before=$(received one seed)
export HF_TOKEN=hf_good HF_XET_CLIENT_RETRY_BASE_DELAY=1s
python -c 'import huggingface_hub as hub, huggingface_hub.constants
hub.constants.MAX_HTTP_DOWNLOAD_SIZE = 1
hub.hf_hub_download("org/model", "model.safetensors", local_dir="xet")' & client=$!
flows() { is "$(received one seed)" -gt "$before"; }
await flows; crash one; start one; hurry seed
wait $client
cmp xet/model.safetensors www/signed/weights
HF_ENDPOINT='' at two get hf://org/model/model.safetensors
is "$(received two origin)" = 0; is "$(sent /signed/)" -lt $((bytes * 5 / 2))

route=$(curl -sI --oauth2-bearer hf_good "$HF_ENDPOINT/org/model/resolve/main/model.safetensors" -o /dev/null -w '%header{x-xet-refresh-route}')
file=${route%token}v1/reconstructions/$digest
is "$(status "$file") $(status --oauth2-bearer hf_other "$file") $(status "$HF_ENDPOINT/-/xet/xorbs/1/0-9")" = "401 401 403"
is "$(status --oauth2-bearer hf_good -r $bytes- "$file") $(status --oauth2-bearer hf_good "${file}0")" = "416 404"
