# A ModelPack and a cache directory in a registry.
. "$(dirname "$0")/lab.sh"
random model/w.safetensors 5000001; random model/code/a.py 9
registry; peer seed; peer one; peer two

kind=application/vnd.cncf.model
tar czf code -C model code && cp model/w.safetensors w
echo '{"w": {"org.cncf.model.filepath": "w.safetensors", "org.cncf.model.file.metadata+json": "{\"mode\": 493}"}}' >names.json
oras push --plain-http $REGISTRY/model:1 --artifact-type $kind.manifest.v1+json --annotation-file names.json w:$kind.weight.v1.raw code:$kind.code.v1.tar+gzip
refused "packed in a tar" at one mount oci://$REGISTRY/model:1 m
at one mount oci://$REGISTRY/model:1 m --exclude code
cmp m/w.safetensors w
at two get oci://$REGISTRY/model:1 -o got
diff -r got model; is -x got/w.safetensors; is -x m/w.safetensors
is "$(received seed origin) $(received one origin) $(received two origin)" = "$((5000001 + $(size code))) 0 0"

for n in $(seq 100); do random "kernels/$n/$(printf %0120d "$n").so" 200000; done
chmod 700 kernels/1/*; touch -d 2020-01-01 kernels/2/*; ln -s /etc/passwd kernels/link
listing() { (cd "$1" && find . ! -type d -printf '%p %m %Ts\n' | sort); }
pinned=$(at one cache push kernels --key $REGISTRY/kernels:a) && rm kernels/link
at two cache pull pulled --key $REGISTRY/kernels:a
diff -r kernels pulled; diff <(listing kernels) <(listing pulled)
random pulled/50/new 1000
uploads=$(grep -c 'PUT.*uploads' registry.log)
at two cache push pulled --key $REGISTRY/kernels:a
is "$(grep -c 'PUT.*uploads' registry.log)" = $((uploads + 1))
at one cache pull old --key "$pinned"
diff -r kernels old
is "$(received one origin) $(received two origin)" = "0 0"
mkdir trap victim; ln -s ~/victim trap/1
refused "is not a directory" at one cache pull trap --key "$pinned"
is -z "$(ls victim)"
refused kernels at one cache pull none --key $REGISTRY/kernels:b

crash one
at one get oci://$REGISTRY/model:1 -o alone
diff -r alone model
