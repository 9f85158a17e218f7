mod nodes;
mod pull_secrets;

use clap::Parser;
use serde_json::json;

use super::*;

#[derive(Parser)]
struct Flags {
    #[command(flatten)]
    args: crate::preheat::Args,
}

fn read(flags: &[&str]) -> Result<Found> {
    let Flags { args } = Flags::parse_from([&["d7y"], flags].concat());
    let read = move || {
        let documents =
            tokio::runtime::Builder::new_current_thread().build()?.block_on(inputs::read(&args, &mut 0))?;
        let classes = json!([{ "metadata": { "name": "known" }, "scheduling": { "nodeSelector": { "of": "cluster" } } }]);
        find(documents, &classes, &args.choice, &args.skip)
    };
    // The command has the main thread's stack.
    std::thread::Builder::new().stack_size(8 << 20).spawn(read)?.join().unwrap()
}

fn read_with(input: impl AsRef<[u8]>, flags: &[&str]) -> Result<Found> {
    let directory = tempfile::tempdir()?;
    let (file, peer) = (directory.path().join("app.yaml"), directory.path().join("peer.yaml"));
    std::fs::write(&file, input)?;
    std::fs::write(&peer, "")?;
    read(&[&["-f", file.to_str().unwrap(), "--peer", peer.to_str().unwrap()], flags].concat())
}

/// One line for each item, then one for each unusable part.
fn lines(found: &Found) -> Vec<String> {
    let item = |it: &Wanted| format!("{} [{}] {}", it.name, it.selector, it.used_by.join(" "));
    let unusable = |it: &Unusable| {
        format!("{} {}: {}", if it.leaves_cold { "cold" } else { "skip" }, it.used_by, it.why)
    };
    found.items.iter().map(item).chain(found.unusable.iter().map(unusable)).collect()
}

fn object(api_version: &str, kind: &str, spec: &str) -> String {
    format!("---\napiVersion: {api_version}\nkind: {kind}\nmetadata: {{name: x}}\nspec: {spec}\n")
}

fn pod(fields: &str) -> String {
    object("v1", "Pod", &format!("{{containers: [{{name: c, image: r.io/a:1}}], {fields}}}"))
}

fn model_pod(attributes: &str) -> String {
    pod(&format!("volumes: [{{name: m, csi: {{driver: d7y.io, volumeAttributes: {{{attributes}}}}}}}]"))
}

#[test]
fn finds_pods_in_workloads_and_custom_resources() {
    for (api_version, kind, spec) in [
        ("v1", "Pod", "POD"),
        ("apps/v1", "Deployment", "{template: {spec: POD}}"),
        ("batch/v1", "CronJob", "{jobTemplate: {spec: {template: {spec: POD}}}}"),
        ("serving.knative.dev/v1", "Service", "{template: {spec: POD}}"),
        ("serving.kserve.io/v1beta1", "InferenceService", "{predictor: POD}"),
        ("ray.io/v1", "RayCluster", "{head: {template: {spec: POD}}, workers: [{template: {spec: POD}}]}"),
    ] {
        let spec = spec.replace("POD", "{containers: [{image: r.io/a:1}], nodeSelector: {gpu: a}}");
        let found = read_with(object(api_version, kind, &spec), &[]).unwrap();
        assert_eq!(lines(&found), [format!("r.io/a:1 [gpu=a] {kind}/x")]);
    }
}

#[test]
fn finds_every_image_of_a_pod_once() {
    let first = pod("initContainers: [{image: nginx}], ephemeralContainers: [{image: r.io/debug:1}], \
         volumes: [{image: {reference: r.io/data:1}}, {csi: {driver: other.io}}]");
    let second = object("batch/v1", "Job", "{template: {spec: {containers: [{image: docker.io/nginx}]}}}");
    assert_eq!(
        lines(&read_with(first + &second, &[]).unwrap()),
        [
            "docker.io/library/nginx:latest [] Pod/x Job/x",
            "r.io/a:1 [] Pod/x",
            "r.io/debug:1 [] Pod/x",
            "r.io/data:1 [] Pod/x"
        ]
    );
}

#[test]
fn accepts_what_kubectl_accepts() {
    let plain = "kind: Pod\nmetadata:\n  name: x\nspec:\n  containers:\n  - image: r.io/a:1\n";
    let value =
        json!({"kind": "Pod", "metadata": {"name": "x"}, "spec": {"containers": [{"image": "r.io/a:1"}]}});
    let untyped = json!({"metadata": value["metadata"], "spec": value["spec"]});
    let texts = [
        format!("\u{feff}{}", plain.replace('\n', "\r\n")),
        plain.replace('\n', "\r"),
        format!("%YAML 1.1\n---\n# Source: empty.yaml\n--- # note\n\n---\nnull\n---\n{plain}...\n---\n"),
        format!("Pulled: r.io/chart:1\nDigest: sha256:00\n---\n{plain}"),
        format!("kind: ConfigMap\ndata: {{9000: a, true: b, c: .inf, d: =, e: !!binary /w==}}\n---\n\u{feff}{plain}"),
        "kind: Pod\nx: &c {image: r.io/a:1, name: a}\nmetadata: {name: y, name: x}\nspec: {containers: [{<<: *c, name: b}]}"
            .to_owned(),
        format!("{plain}    args:\n    - \"mkdir /work;\n    exec server\"\n    command: [cat, -]\n    workingDir: \"/w\"# no\n"),
        format!("kind: Note\nspec:\n  text: '{{\n    \"port\": 80\n  }}'\n  big: 123456789012345678901234567890\n---\n{plain}"),
        "kind: Pod\nx: &c {image: r.io/a:1}\nmetadata: {name: x}\nspec: {containers: [{image: b, <<: [*c, {image: c}]}]}".to_owned(),
        plain.replace("spec:\n", "spec:\n  replicas: 0\n"),
        format!("{value:#}").replace("  ", "\t"),
        format!("{value}{value:#}\n"),
        json!({"kind": "List", "items": [value]}).to_string(),
        json!({"apiVersion": "v1", "kind": "PodList", "items": [untyped]}).to_string(),
        "---\nkind: Service\n".repeat(2000) + "---\n" + plain,
    ];
    let utf16: Vec<_> = texts[0].encode_utf16().flat_map(u16::to_le_bytes).collect();
    for input in texts.map(String::into_bytes).into_iter().chain([utf16]) {
        let found = read_with(&input, &[]).map(|found| lines(&found)).map_err(|error| format!("{error:#}"));
        assert_eq!(
            found,
            Ok(vec!["r.io/a:1 [] Pod/x".to_owned()]),
            "{:.300}",
            String::from_utf8_lossy(&input)
        );
    }
}

#[test]
fn selectors_cover_the_nodes_that_a_pod_allows() {
    let affinity = |terms: &str| {
        let required = "requiredDuringSchedulingIgnoredDuringExecution";
        format!("affinity: {{nodeAffinity: {{{required}: {{nodeSelectorTerms: [{terms}]}}}}}}")
    };
    let term = |expressions: &str| format!("{{matchExpressions: [{expressions}]}}");
    let sets = term("{key: b, operator: In, values: [y, 2]}, {key: a, operator: NotIn, values: [p, q]}");
    let keys = term("{key: c, operator: Exists}, {key: d, operator: DoesNotExist}");
    let windows = term("{key: kubernetes.io/os, operator: In, values: [windows]}");
    for (fields, expected) in [
        (
            "nodeSelector: {z: true, n: 8, v: 12.4, y: yes, o: 007, e: ''}".to_owned(),
            &["e=,n=8,o=007,v=12.4,y=yes,z=true"][..],
        ),
        ("nodeName: n1, nodeSelector: {a.io/b: c}".to_owned(), &["a.io/b=c,d7y.io/peer=n1"]),
        ("nodeName: '', nodeSelector: {}".to_owned(), &[""]),
        (
            format!("nodeSelector: {{z: z}}, {}", affinity(&format!("{sets}, {keys}, {{}}"))),
            &["!d,c,z=z || a notin (p,q),b in (2,y),z=z"],
        ),
        (
            affinity(&term("{key: n, operator: Gt, values: [1]}, {key: a, operator: NotIn, values: [b]}")),
            &["a!=b,n>1"],
        ),
        (affinity("{matchFields: [{key: metadata.name, operator: In, values: [n1]}]}"), &["d7y.io/peer=n1"]),
        (affinity(&format!("{windows}, {keys}")), &["!d,c"]),
    ] {
        let found = read_with(pod(&fields), &[]).unwrap();
        assert_eq!(found.items.iter().map(|item| &item.selector).collect::<Vec<_>>(), expected, "{fields}");
    }
}

#[test]
fn lists_what_it_cannot_use() {
    let container = |fields: &str| object("v1", "Pod", &format!("{{containers: [{{name: c, {fields}}}]}}"));
    let hook = |hooks: &str| {
        container("image: A")
            .replace("{name: x}", &format!("{{name: x, annotations: {{helm.sh/hook: '{hooks}'}}}}"))
    };
    let pattern = "{containers: [{image: '*'}]}";
    for (input, expected) in [
        (
            container("image: '{{ .Values.image }}'"),
            "cold Pod/x: container c: the image {{ .Values.image }} is not rendered",
        ),
        (container("image: 'a:${TAG}'"), "cold Pod/x: container c: the image a:${TAG} is not rendered"),
        (container("image: 'r.io/a:'"), "cold Pod/x: container c: \"r.io/a:\" is not the name of an image"),
        (container("image: 'https://r.io/v2/a/manifests/1'"), "cold Pod/x: container c: the image is a URL"),
        (container("image: {tag: 1}"), "cold Pod/x: container c: the image is not a string"),
        (container(""), "cold Pod/x: container c has no image"),
        (object("apps/v1", "Deployment", "{template: {}}"), "cold Deployment/x: it has no containers"),
        (object("v1", "PersistentVolume", "{csi: {driver: d7y.io}}"), "cold PersistentVolume/x: the driver"),
        (model_pod("source: 'ftp://h/a'"), "cold Pod/x: volume m: a volume's source must begin with"),
        (model_pod("source: 'hf://${MODEL}'"), "cold Pod/x: volume m: the attribute source is not rendered"),
        (model_pod("source: 'hf://a/b', inclde: c"), "cold Pod/x: volume m: \"inclde\" is no attribute"),
        (model_pod("source: 'hf://a/b', include: '[a'"), "cold Pod/x: volume m: error parsing glob"),
        (hook("post-install,test"), "cold Pod/x: container c"),
        (
            pod("nodeSelector: {pool: '${POOL}'}"),
            "cold Pod/x: its nodeSelector or node affinity is not valid",
        ),
        (container("image: a, resources: {limits: {cpu: many}}"), "cold Pod/x: its amount of cpu"),
        (container("image: auto"), "skip Pod/x: container c has the image auto"),
        (hook("pre-delete, post-rollback"), "skip Pod/x: it is a hook"),
        (hook("pre-delete,pre-upgrade"), "cold Pod/x: container c"),
        (
            object("apps/v1", "ReplicaSet", &format!("{{replicas: 0, template: {{spec: {pattern}}}}}")),
            "skip ReplicaSet/x: it has 0",
        ),
        (object("a.io/v1", "A", "{imageName: 'r.io/b:1'}"), "skip A/x: the image r.io/b:1 is outside"),
        (
            object("a.io/v1", "A", "{image: {repository: r.io/b, tag: 1}}"),
            "skip A/x: the image r.io/b:1 is outside",
        ),
        (object("a.io/v1", "A", "{steps: [{container: {image: b}}]}"), "skip A/x: the image b is outside"),
        (
            container("image: r.io/a:1, args: ['hf://a/b']"),
            "skip Pod/x: the pod would not get the model hf://a/b",
        ),
        (hook("test"), "skip Pod/x: it is a Helm test"),
        (container("image: a, imagePullPolicy: Never"), "skip Pod/x: container c has the pull policy Never"),
        (pod("os: {name: windows}"), "skip Pod/x: its pods run on Windows"),
        (pod("nodeSelector: {kubernetes.io/os: windows}"), "skip Pod/x: its pods run on Windows"),
        (object("a.io/v1", "Job", "{containers: [{name: c}]}"), "skip Job/x: container c has no image"),
        (
            object("a.io/v1", "Database", "{image: r.io/db:1}"),
            "skip Database/x: the image r.io/db:1 is outside",
        ),
        (object("apiextensions.k8s.io/v1", "CustomResourceDefinition", pattern), ""),
        (object("v1", "ConfigMap", pattern), ""),
        (object("kyverno.io/v1", "ClusterPolicy", pattern), ""),
    ] {
        let found = read_with(pod("") + &input, &[]).unwrap();
        let rest = lines(&found)[1..].join("\n");
        assert!(found.items.len() == 1 && rest.starts_with(expected), "{input}: {rest}");
        assert_eq!(found.unusable.len(), usize::from(!expected.is_empty()), "{input}: {rest}");
    }
}

#[test]
fn finds_models_in_the_arguments_of_servers() {
    for (container, expected) in [
        (json!({ "args": ["--model", "a/b"] }), "a/b"),
        (json!({ "args": ["--model-id=a/b"] }), "a/b"),
        (json!({ "command": ["vllm", "serve"], "args": ["a/b"] }), "a/b"),
        (json!({ "command": ["sh", "-c", "vllm serve \"a/b\" --port 80"] }), "a/b"),
        (json!({ "args": ["--model=hf://a/b"] }), "hf://a/b"),
        (json!({ "args": ["--model", "/model", "--config", "a/b"] }), ""),
    ] {
        assert_eq!(pods::named_models(&container).join(" "), expected, "{container}");
    }
}

#[test]
fn model_volumes_set_the_choice() {
    let volumes = [
        "source: 'hf://a/b@v1', include: '*.json, *.{bin,pt}', exclude: old/, complete: true",
        "source: 'hf://a/b@v1', include: '*.json,*.{bin,pt}', exclude: old",
        "source: 'hf://a/b@v1', endpoint: 'https://other.example'",
        "source: 'hf://a/b@v1', endpoint: 'https://own.example/'",
        "source: 's3://b/p/', endpoint: 'http://store.example', region: r",
        "source: 'oci://r.io/m', include: a",
        "source: 's3://b/p/', endpoint: 'http://other.example'",
    ];
    let flags = ["--tag=t", "--include=x", "--hf-revision=dev", "--hf-base-url=https://own.example"];
    let flags =
        [&flags[..], &["--storage-endpoint=http://store.example/", "--header=Authorization: x"]].concat();
    let found = read_with(volumes.map(model_pod).concat(), &flags).unwrap();
    let refused = found.unusable.iter().filter(|it| it.leaves_cold && it.why.contains("would get"));
    assert_eq!(refused.count(), 1, "no credential goes to a host that only the manifests name");
    assert!(found.items.iter().all(|item| item.choice.header.is_empty()));
    let [image, filtered, other, own, store, artifact] = &found.items[..] else {
        panic!("{:?}", lines(&found))
    };
    assert!(!image.is_files() && image.choice.include.is_empty() && filtered.is_files());
    let Choice { include, exclude, tag, hf_revision, .. } = &filtered.choice;
    assert_eq!(
        include.iter().chain(exclude).map(|it| it.glob()).collect::<Vec<_>>(),
        ["*.json", "*.{bin,pt}", "old"]
    );
    assert_eq!([&filtered.name, tag, hf_revision], ["hf://a/b@v1", "", "main"]);
    assert_eq!(other.choice.hubs.hf_base_url.as_deref(), Some("https://other.example"));
    assert_eq!([filtered, other, own].map(|it| it.choice.hubs.is_anonymous), [false, true, false]);
    let storage = &store.choice.storage;
    assert_eq!(
        [storage.endpoint.as_deref(), storage.region.as_deref()],
        [Some("http://store.example"), Some("r")]
    );
    assert!(artifact.name == "oci://r.io/m:latest" && artifact.choice.include.is_empty());
}

#[test]
fn reads_booleans_and_other_encodings_as_kubectl_does() {
    for (word, items) in [("true", 1), ("True", 1), ("yes", 1), ("ON", 1), ("false", 2), ("No", 2)] {
        let spec = format!("{{suspend: {word}, jobTemplate: {{containers: [{{image: r.io/b:1}}]}}}}");
        let found = read_with(pod("") + &object("batch/v1", "CronJob", &spec), &[]).unwrap();
        assert_eq!(found.items.len(), items, "{word}");
    }
    let windows_1252 = [b"# M\xfcller\n", pod("").as_bytes()].concat();
    assert_eq!(lines(&read_with(windows_1252, &[]).unwrap()), ["r.io/a:1 [] Pod/x"]);
}

#[test]
fn bad_input_is_an_error() {
    let nested = |depth| pod(&format!("a: {}{}", "[".repeat(depth), "]".repeat(depth)));
    assert!(read_with(nested(97), &[]).is_ok());
    let aliases: String =
        (1..30).map(|it| format!("a{it}: &a{it} [*a{0}, *a{0}, *a{0}]\n", it - 1)).collect();
    for (input, words) in [
        (String::new(), &["has no manifests"][..]),
        ("---\n# Source: a.yaml\n".to_owned(), &["has no manifests"]),
        (object("v1", "Service", "{}"), &["no image or model"]),
        (pod("os: {name: windows}"), &["no image or model", "Pod/x: its pods run on Windows"]),
        (pod("") + "---\nkind: Secret\ndata: s3cret\n  b: c\n", &["cannot parse document 2 of", "line 9"]),
        (pod("") + "---\nimage: {{ .a }}:{{ .b }}\n", &["document 2 of", "line 7", "helm template"]),
        (pod("") + "---\nkilled\n", &["document 2 of", "from line 7, is not a Kubernetes object"]),
        (format!("```yaml\n{}```\n", pod("")), &["line 1", "remove the Markdown fence"]),
        ("// exported\n{\n\"kind\": \"Pod\",\n\"spec\": {}}".to_owned(), &["a comment must begin with #"]),
        ("kind: Pod\nspec:\n\tcontainers: []\n".to_owned(), &["line 3", "instead of tabs"]),
        ("apiVersion:\u{a0}v1\nkind: Pod\n".to_owned(), &["no-break spaces"]),
        (nested(101), &["cannot parse document 1 of"]),
        (format!("a0: &a0 x\n{aliases}"), &["cannot parse document 1 of"]),
        ((0..=MAX_ITEMS).map(|it| pod(&format!("nodeName: n{it}"))).collect(), &["more than 1024"]),
    ] {
        let error = format!("{:#}", read_with(&input, &[]).err().expect(&input));
        assert!(
            words.iter().all(|it| error.contains(it)) && !error.contains("s3cret"),
            "{input:.200}: {error}"
        );
    }
}

#[test]
fn a_directory_means_its_manifest_files() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    std::fs::create_dir(path("below.yaml")).unwrap();
    for name in ["b.yml", "a.yaml", "c.json", "d.txt", "below.yaml/e.yaml"] {
        std::fs::write(path(name), pod("").replace("name: x", &format!("name: {name}"))).unwrap();
    }
    std::fs::write(path("empty.yaml"), "").unwrap();
    std::os::unix::fs::symlink("..", path("below.yaml/circle")).unwrap();
    let root = directory.path().to_str().unwrap();
    for (flags, expected) in [
        ("-f @ -f @/d.txt", Some("a.yaml b.yml c.json d.txt")),
        ("-f @/c.json,@/a.yaml", Some("c.json a.yaml")),
        ("-f @ -R", Some("a.yaml b.yml below.yaml/e.yaml c.json")),
        ("-f @ --recursive", Some("a.yaml b.yml below.yaml/e.yaml c.json")),
        ("-f @/[ab].y*", Some("a.yaml b.yml")),
        ("-f @/b*/e.*", Some("below.yaml/e.yaml")),
        ("-f @/*.none", None),
        ("-f @/a.yaml -f @/empty.yaml", None),
    ] {
        let found = read(&Vec::from_iter(flags.replace('@', root).split(' ')));
        let names = found.ok().map(|found| found.items[0].used_by.join(" ").replace("Pod/", ""));
        assert_eq!(names.as_deref(), expected, "{flags}");
    }
}

#[test]
fn skip_leaves_out_a_workload_an_image_or_a_model() {
    let input = model_pod("source: 'hf://a/b@v1'")
        + &object("batch/v1", "Job", "{template: {spec: {containers: [{image: 'nginx:1'}]}}}");
    let [image, model, job] = ["r.io/a:1", "hf://a/b@v1", "docker.io/library/nginx:1"];
    for (pattern, kept) in [
        ("job/x", vec![image, model]),
        ("Pod/*", vec![job]),
        ("nginx", vec![image, model]),
        ("docker.io/*", vec![image, model]),
        ("r.io/a:1", vec![model, job]),
        ("hf://a/b", vec![image, job]),
    ] {
        let found = read_with(&input, &["--skip", pattern]).unwrap();
        assert_eq!(Vec::from_iter(found.items.iter().map(|it| &it.name)), kept, "{pattern}");
        assert!(matches!(&found.unusable[..], [only] if !only.leaves_cold), "{pattern}");
    }
    let error = read_with(&input, &["--skip", "r.io/a:2"]).err().unwrap();
    assert!(error.to_string().contains("matches no workload"), "{error}");
}

#[test]
fn kserve_models_are_preheated_where_the_pod_gets_them_from_d7y() {
    let of_kserve = |kind: &str, spec: &str| object("serving.kserve.io/v1beta1", kind, spec);
    let service = |model: &str| {
        of_kserve(
            "InferenceService",
            &format!("{{predictor: {{nodeSelector: {{a: b}}, model: {{{model}}}}}}}"),
        )
    };
    let hub = "env: [{name: HF_ENDPOINT, value: 'http://d7y-peer.d7y:4006'}]";
    let runtime = of_kserve(
        "ServingRuntime",
        "{supportedModelFormats: [{name: f}], containers: [{image: r.io/run:1}]}",
    );
    let both = runtime.clone() + &runtime.replace("run:1", "run:2");
    let llm = "{model: {uri: 'hf://a/b'}, template: {containers: [{image: r.io/s:1}]}}";
    for (input, names, skipped) in [
        (
            service("storageUri: 'pvc://a', modelFormat: {name: f}") + &both,
            "r.io/run:1 r.io/run:2",
            "container model has no image",
        ),
        (service("storageUri: 'oci://r.io/m:1', image: r.io/s:1"), "r.io/m:1 r.io/s:1", ""),
        (service("storageUri: 'oci+native://r.io/m:1', image: r.io/s:1"), "r.io/m:1 r.io/s:1", ""),
        (
            service("modelFormat: {name: f}, image: r.io/s:1")
                .replace("model:", "storageUris: [{uri: 'oci://r.io/m:1'}, {uri: 'https://h/m'}], model:"),
            "r.io/m:1 r.io/s:1",
            "model https://h/m",
        ),
        (service(&format!("storageUri: 'hf://a/b:v1', image: r.io/s:1, {hub}")), "r.io/s:1 hf://a/b@v1", ""),
        (service("storageUri: 'hf://a/b', image: r.io/s:1"), "r.io/s:1", "model hf://a/b from d7y"),
        (
            service("storageUri: 's3://a/b', modelFormat: {name: f}") + &runtime,
            "r.io/run:1",
            "model s3://a/b",
        ),
        (
            service("storageUri: 'oci://r.io/m:1', runtime: other") + &runtime,
            "r.io/m:1",
            "container model has no image",
        ),
        (of_kserve("LLMInferenceService", llm), "r.io/s:1", "model hf://a/b from d7y"),
        (
            of_kserve("LLMInferenceService", llm)
                + &of_kserve("ClusterStorageContainer", &format!("{{container: {{{hub}}}}}")),
            "r.io/s:1 hf://a/b",
            "",
        ),
    ] {
        let found = read_with(&input, &[]).unwrap();
        assert_eq!(Vec::from_iter(found.items.iter().map(|it| &*it.name)).join(" "), names, "{input}");
        assert!(input.contains("LLM") || found.items.iter().all(|it| it.selector == "a=b"), "{input}");
        let first = found.unusable.first().map_or("", |it| &it.why);
        assert!(first.contains(skipped) && first.is_empty() == skipped.is_empty(), "{input}: {first}");
    }
}

#[test]
fn each_pod_of_an_object_has_its_own_nodes() {
    let part = |fields: &str| format!("{{containers: [{{image: r.io/a:1, {fields}}}]}}");
    let spec = format!("{{head: {}, workers: [{}]}}", part(""), part("resources: {limits: {a.io/gpu: 2}}"));
    let found = read_with(object("ray.io/v1", "RayCluster", &spec), &[]).unwrap();
    let requests = Vec::from_iter(found.items.iter().map(|it| it.pod.as_ref().unwrap()["requests"].clone()));
    assert_eq!(requests, [json!({}), json!({ "a.io/gpu": 2000 })]);
}
