# A gated model is mapped on two nodes while the seed has read little of it.
. "$(dirname "$0")/lab.sh"
mkdir -p www/signed www/small/sub
python - <<'END'
import gguf, numpy, safetensors.numpy
tensors = {f"{n:03}": numpy.random.default_rng(n).random(1 << 18, "float32") for n in range(96)}
safetensors.numpy.save_file(tensors, "www/signed/weights")
file = gguf.GGUFWriter("www/small/sub/model.gguf", "llama")
file.add_tensor("a", tensors["007"])
file.write_header_to_file(), file.write_kv_data_to_file(), file.write_tensors_to_file()
END
bytes=$(size www/signed/weights) && touch www/small/empty
echo '{"sha": "0123abc", "siblings": []}' >www/info.json
echo '[{"path": "sub/model.gguf", "size": '"$(size www/small/sub/model.gguf)"'}, {"path": "empty", "size": 0}]' >www/tree.json
echo '[{"path": "model.safetensors", "size": '"$bytes"', "lfs": {"oid": "'"$(sha256 www/signed/weights)"'"}}]' >www/tree2.json
tensors() {
    python - "$@" <<'END'
import sys, safetensors
mounted, local = (safetensors.safe_open(path, "numpy") for path in (sys.argv[1] + "/model.safetensors", "www/signed/weights"))
assert all((mounted.get_tensor(name) == local.get_tensor(name)).all() for name in sys.argv[2:] or local.keys())
END
}
small_socket_buffers; web; peer seed "$SLOW"; peer one; peer two

export HF_TOKEN=hf_good
at one mount hf://org/model a
at two mount hf://org/model b
is "$(cd a && find . -type f | sort | xargs)" = "./empty ./model.safetensors ./sub/model.gguf"
is "$(sent /signed/)" -le 2
tensors a 000 095
is "$(received seed origin)" -lt $((bytes * 3 / 4))
hurry seed
tensors a & tensors b; wait $!
is "$(received seed origin) $(received one origin) $(received two origin)" = "$bytes 0 0"
is "$(sent /signed/)" -le $((bytes * 105 / 100))
python -c 'import gguf, numpy; assert (gguf.GGUFReader("b/sub/model.gguf").tensors[0].data == numpy.random.default_rng(7).random(1 << 18, "float32")).all()'
at one get hf://org/model/model.safetensors 2>&1 | grep "already cached"
setpriv --reuid 1000 cmp a/model.safetensors - <www/signed/weights

HF_TOKEN=other refused "needs HF_TOKEN" at one mount hf://org/model c
refused "mounted already" at one mount hf://org/model a
refused "not empty" at one mount hf://org/model www
refused Read-only touch a/new

# A hub that lies about a size.
sed -i "s/ $bytes,/ $((bytes - 1)),/" www/tree2.json
refused "changed since it was listed" at one mount hf://org/model c

# Once mounted, neither the hub nor the peer's configuration is needed, not by the next server either.
at one mount hf://org/model/model.safetensors c --owner 1000
is "$(grep resolve/.*safetensors access.log | tail -n 1 | cut -d/ -f6)" = 0123abc
kill "$(cat nginx.pid)"; echo faulty >one.yaml; kill -9 "$(pgrep -nx d7y)"
setpriv --reuid 1000 cmp c/model.safetensors - <www/signed/weights
refused "Permission denied" setpriv --reuid 1001 cat c/model.safetensors

umount a b c
await sh -c '! pgrep -x d7y'
