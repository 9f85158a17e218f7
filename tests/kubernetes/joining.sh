#!/bin/bash
# Mirror mode with an existing Secret, and how nodes join: wrong tokens, a deleted Node, a reused name, a lost database, and PostgreSQL.
# shellcheck source=steps.sh
source "$(dirname "$0")/steps.sh"

hosts() { in_manager d7y cluster hosts; }

agent_pod() { kubectl -n d7y get pods -l app.kubernetes.io/component=node --field-selector "spec.nodeName=$1" -o 'jsonpath={.items[0].metadata.name}'; }

# refused PATTERN NODE ACCOUNT [FLAG...]: an agent for NODE does not get a key with that account's token.
refused() {
    kubectl -n d7y create token "${@:3}" >share/token
    cluster on n1 systemd-run --quiet --collect --unit applicant -p StandardError=truncate:/share/said \
        -E KUBERNETES_SERVICE_HOST=192.0.2.1 -E KUBERNETES_SERVICE_PORT=6443 \
        /share/d7y node --node "$2" --namespace d7y --service-account /share/account --token-file /share/token --listen 127.0.0.1:0 --mirror /share/key
    await grep "$1" share/said
    cluster on n1 systemctl stop applicant
    is ! -e share/key
    rm share/said
}

step "An incomplete existingSecret fails the installation"
publish
make_image app
for node in n1 n2; do
    printf '[plugins."io.containerd.grpc.v1.cri".registry]\n  config_path = "/etc/containerd/certs.d"\n' |
        cluster on $node tee -a /etc/containerd/config.toml >/dev/null
    cluster on $node systemctl restart containerd
done
"$BIN/d7y" cluster init --file secret/cluster.secret &>/dev/null
kubectl create namespace d7y >/dev/null
kubectl -n d7y create secret generic own --from-file secret/cluster.secret --from-file secret/index.key >/dev/null
values=(--set "mode=mirror,existingSecret=own,node.checkInterval=2s,manager.config.discovery.refresh=1s,networkPolicy.enabled=true")
fails 'it has no key secrets.key' release install "${values[@]}"
helm uninstall d7y -n d7y >/dev/null

step "In mirror mode, two nodes pull an image with one copy from the registry"
kubectl -n d7y patch secret own -p "{\"stringData\": {\"secrets.key\": \"$(openssl rand -hex 32)\", \"root-password\": \"the password\"}}" >/dev/null
release install "${values[@]}"
rolled_out
fails NotFound kubectl -n d7y get secret d7y
await_swarm n1 n2
deploy app app
reads app app
await served_once app
for node in n1 n2; do fails 'No such file' cluster on $node ls /etc/d7y; done

step "A token counts only for its own audience, account and Node"
mkdir share/account
cp "$BIN/d7y" share/
cp ca.crt share/account/
kubectl -n d7y create token d7y-node >share/account/token
of_n1=(--bound-object-kind Pod --bound-object-name "$(agent_pod n1)")
refused 'must be unexpired and have the audience' n1 d7y-node "${of_n1[@]}"
refused 'does not belong to the service account' n1 d7y-seed --audience d7y
refused 'not bound to a pod on the Node n1' n1 d7y-node --audience d7y
refused 'not bound to a pod on the Node n2' n2 d7y-node --audience d7y "${of_n1[@]}"

step "A deleted Node is revoked, and a new machine joins under its name"
kubectl -n d7y patch deployment d7y-manager -p '{"spec": {"template": {"spec": {"nodeName": "n1"}}}}' >/dev/null
rolled_out
# The new manager has an empty database, and each agent registers again in its own time.
for node in n1 n2; do await has "^$node +node +valid" hosts; done
cluster off n2
kubectl delete node n2 >/dev/null
await has '^n2 +node +revoked' hosts
has '^n1 +node +valid' hosts
kubectl delete pods -A --field-selector spec.nodeName=n2 --force &>/dev/null
rm -r n2
cluster boot n2
await has '^n2 +node +valid' hosts

step "A manager that has lost its database learns the nodes again, and their peers keep running"
rolled_out
peers() { kubectl -n d7y get pods -l app.kubernetes.io/component=node -o 'jsonpath={.items[*].status.containerStatuses[*].containerID}'; }
before=$(peers)
kubectl -n d7y delete pod -l app.kubernetes.io/component=manager >/dev/null
for node in n1 n2; do await has "^$node +node +valid" hosts; done
is -z "$(hosts | sed -n /revoked/p)"
is "$(peers)" = "$before"

step "Two managers share PostgreSQL"
postgres=$(dirname "$(find /usr/lib/postgresql -name initdb | sort | tail -n 1)")
install -d -o nobody /run/postgres
as_nobody=(setpriv --reuid nobody --regid nogroup --clear-groups env -C /run/postgres)
"${as_nobody[@]}" "$postgres/initdb" -D data -U d7y -E UTF8 -A trust --no-sync >/dev/null
echo 'host all all 0.0.0.0/0 trust' >>/run/postgres/data/pg_hba.conf
"${as_nobody[@]}" "$postgres/pg_ctl" -D data -l log -t "$TIMEOUT" -o '-h 192.0.2.1 -k /run/postgres -c dynamic_shared_memory_type=mmap' start >/dev/null
kubectl -n d7y create secret generic database --from-literal url=postgres://d7y@192.0.2.1/postgres >/dev/null
release upgrade --reuse-values --set manager.replicas=2,manager.database.existingSecret=database
rolled_out
has '^2$' kubectl -n d7y get deployment d7y-manager -o 'jsonpath={.status.readyReplicas}'
await has '^n1,n2$' "$postgres/psql" -At -h 192.0.2.1 -U d7y postgres -c "select string_agg(name, ',' order by name) from host"

step "The mode cannot change in an upgrade, and an uninstall takes the mirror out of certs.d"
fails 'mode cannot change' release upgrade --reuse-values --set mode=host
has 127.0.0.1:4001 cluster on n1 cat /etc/containerd/certs.d/_default/hosts.toml
uninstall
for node in n1 n2; do is -z "$(cluster on $node ls /etc/containerd/certs.d)"; done
step "Done"
