//! Turns a volume's attributes and its Secret into the flags and the environment of `d7y mount`.
//!
//! A pod's author writes both, and the command runs as root. So only the keys in these tables pass, and none of them names a file.

use std::collections::{BTreeMap, HashMap};

use d7y_types::{Sha256Digest, volume};
use serde_json::Value;

use super::record::PodName;

/// The prefix of the attributes that the kubelet adds.
const KUBELET: &str = "csi.storage.k8s.io/";
/// The chart has the kubelet request a token of the pod's service account for this audience.
const STS_AUDIENCE: &str = "sts.amazonaws.com";
const COMMON_ATTRIBUTES: [&str; 4] = ["source", "complete", "include", "exclude"];
/// The Secret's key for an HTTP origin. It is a header, and no variable.
const AUTHORIZATION: &str = "Authorization";
/// Enough for a signed URL.
const MAX_ATTRIBUTE_BYTES: usize = 8 << 10;
/// A value of the Secret. The key of a Google service account has about 2.4 kB.
const MAX_SECRET_BYTES: usize = 16 << 10;
/// The patterns with wildcards in `include`, and in `exclude`. Each is matched against every listed path.
const MAX_GLOBS: usize = 32;
/// A source or a name leaves room for the cause in an Event.
const MAX_SHOWN_CHARS: usize = 200;

struct Origin {
    schemes: &'static [&'static str],
    /// Its own attributes, each with its flag or variable.
    attributes: &'static [(&'static str, &'static str)],
    /// The keys that a Secret must have.
    keys: &'static [&'static str],
    optional_keys: &'static [&'static str],
    /// Without a Secret, its client would use the node's own identity.
    needs_secret: bool,
}

const OPEN: Origin =
    Origin { schemes: &[], attributes: &[], keys: &[], optional_keys: &[], needs_secret: false };
const STORE: Origin = Origin {
    attributes: &[("endpoint", "--storage-endpoint"), ("region", "--storage-region")],
    needs_secret: true,
    ..OPEN
};

const ORIGINS: [Origin; 10] = [
    Origin { schemes: &["hf"], attributes: &[("endpoint", "--hf-base-url")], keys: &["HF_TOKEN"], ..OPEN },
    Origin {
        schemes: &["ms", "modelscope"],
        attributes: &[("endpoint", "--ms-base-url")],
        keys: &["MODELSCOPE_API_TOKEN"],
        ..OPEN
    },
    Origin {
        schemes: &["s3"],
        attributes: &[
            ("endpoint", "--storage-endpoint"),
            ("region", "--storage-region"),
            ("roleArn", "AWS_ROLE_ARN"),
            ("stsEndpoint", "AWS_ENDPOINT_URL_STS"),
        ],
        keys: &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
        optional_keys: &["AWS_SESSION_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION", "AWS_ENDPOINT_URL"],
        ..STORE
    },
    Origin { schemes: &["gs", "gcs"], attributes: &[], keys: &["GOOGLE_SERVICE_ACCOUNT_KEY"], ..STORE },
    Origin {
        schemes: &["abs", "az"],
        attributes: &[("endpoint", "--storage-endpoint")],
        keys: &["AZURE_STORAGE_ACCOUNT_NAME", "AZURE_STORAGE_ACCOUNT_KEY"],
        ..STORE
    },
    Origin {
        schemes: &["oss"],
        keys: &["OSS_ACCESS_KEY_ID", "OSS_ACCESS_KEY_SECRET"],
        optional_keys: &["OSS_SESSION_TOKEN"],
        ..STORE
    },
    Origin {
        schemes: &["obs"],
        keys: &["OBS_ACCESS_KEY_ID", "OBS_SECRET_ACCESS_KEY"],
        optional_keys: &["OBS_SECURITY_TOKEN"],
        ..STORE
    },
    Origin {
        schemes: &["cos"],
        keys: &["COS_SECRET_ID", "COS_SECRET_KEY"],
        optional_keys: &["COS_SESSION_TOKEN"],
        ..STORE
    },
    Origin { schemes: &["http", "https"], keys: &[AUTHORIZATION], ..OPEN },
    Origin { schemes: &["oci"], ..OPEN },
];

/// It has no `Debug`, because it holds secrets.
#[derive(Default)]
pub(super) struct MountRequest {
    pub pod: PodName,
    pub source: String,
    /// The pod waits for the complete model.
    pub is_complete_wanted: bool,
    pub flags: Vec<String>,
    pub environment: BTreeMap<&'static str, String>,
    /// The command's standard input.
    pub headers: String,
    /// The name and the token of the pod's service account, if the volume names a role.
    pub web_identity: Option<(String, String)>,
}

/// The source of a volume with these attributes, and the flags of `d7y mount` that it gets, each as `--NAME=VALUE`.
pub fn source_and_flags(attributes: &HashMap<String, String>) -> Result<(String, Vec<String>), String> {
    MountRequest::without_credentials(attributes).map(|(request, _)| (request.source, request.flags))
}

impl MountRequest {
    fn without_credentials(attributes: &HashMap<String, String>) -> Result<(Self, &'static Origin), String> {
        let value = |name: &str| attribute(attributes, name);
        let of_kubelet = |name: &str| value(&format!("{KUBELET}{name}")).unwrap_or_default().to_owned();
        let source =
            value("source").ok_or("volumeAttributes needs a source, such as hf://ORG/NAME@REVISION")?;
        let origin = origin_of(source)?;
        origin.check_attributes(attributes)?;
        check_login(source, origin)?;
        let [namespace, name, uid] = ["pod.namespace", "pod.name", "pod.uid"].map(of_kubelet);
        let mut request =
            Self { pod: PodName { namespace, name, uid }, source: source.to_owned(), ..Self::default() };
        request.is_complete_wanted = value("complete")
            .map_or(Ok(false), str::parse)
            .map_err(|_| r#"the attribute complete must be "true" or "false""#)?;
        for name in ["include", "exclude"] {
            let patterns = volume::patterns(value(name).unwrap_or_default());
            if patterns.iter().filter(|pattern| pattern.contains(['*', '?', '[', '{'])).count() > MAX_GLOBS {
                return Err(format!("the attribute {name} can have {MAX_GLOBS} patterns with wildcards"));
            }
            request.flags.extend(patterns.iter().map(|pattern| format!("--{name}={pattern}")));
        }
        for (setting, value) in
            origin.attributes.iter().filter_map(|(name, setting)| Some((*setting, value(name)?)))
        {
            match setting.starts_with("--") {
                true => request.flags.push(format!("{setting}={value}")),
                false => drop(request.environment.insert(setting, value.to_owned())),
            }
        }
        // Flags are visible in the process list, and systemd-run expands variables in them.
        let has_login = value("endpoint").is_some_and(|endpoint| endpoint.contains('@'));
        if has_login || request.flags.iter().any(|flag| flag.contains('$')) {
            return Err("only the attribute source may contain a dollar sign or a login".to_owned());
        }
        Ok((request, origin))
    }

    /// The error is a sentence for the pod's Event.
    pub fn parse(
        attributes: &HashMap<String, String>,
        secret: &HashMap<String, String>,
    ) -> Result<Self, String> {
        let (mut request, origin) = Self::without_credentials(attributes)?;
        let of_kubelet =
            |name: &str| attribute(attributes, &format!("{KUBELET}{name}")).unwrap_or_default().to_owned();
        if attribute(attributes, "roleArn").is_none() {
            request.add_secret(origin, secret)?;
            return Ok(request);
        }
        // Since Kubernetes 1.35, a driver can have the tokens among the secrets.
        let tokens = secret.get(&format!("{KUBELET}serviceAccount.tokens")).cloned();
        let tokens: Value =
            serde_json::from_str(&tokens.unwrap_or_else(|| of_kubelet("serviceAccount.tokens")))
                .unwrap_or_default();
        let token = tokens[STS_AUDIENCE]["token"].as_str();
        let token = token
            .ok_or("the kubelet sent no token for roleArn; check tokenRequests in the CSIDriver d7y.io")?;
        if secret.keys().any(|key| !key.starts_with(KUBELET)) {
            return Err("give either roleArn or nodePublishSecretRef".to_owned());
        }
        let account = format!("{}/{}", request.pod.namespace, of_kubelet("serviceAccount.name"));
        Ok(Self { web_identity: Some((account, token.to_owned())), ..request })
    }

    /// Equal for requests that name the same files with the same credentials. The pods of a service account have different tokens.
    pub fn identity(&self) -> String {
        let account = self.web_identity.as_ref().map(|(account, _)| account);
        let fields = format!("{:?}", (&self.source, &self.flags, &self.environment, &self.headers, account));
        Sha256Digest::of_fields([fields]).to_hex()
    }

    /// The source without a login, a query or a fragment, each of which may be a secret.
    pub fn shown_source(&self) -> String {
        let (scheme, rest) = self.source.split_once("://").unwrap_or_default();
        let rest = rest.split(['?', '#']).next().unwrap_or_default();
        let host_end = rest.find('/').unwrap_or(rest.len());
        format!(
            "{scheme}://{:.MAX_SHOWN_CHARS$}",
            &rest[rest[..host_end].rfind('@').map_or(0, |at| at + 1)..]
        )
    }

    fn add_secret(&mut self, origin: &Origin, secret: &HashMap<String, String>) -> Result<(), String> {
        let keys = origin.keys.join(" and ");
        if secret.keys().all(|key| key.starts_with(KUBELET)) {
            let or_role = if origin.schemes == ["s3"] { ", or the attribute roleArn" } else { "" };
            let problem = format!(
                "this source needs a nodePublishSecretRef with {keys}{or_role}; the node's identity is not used"
            );
            return if origin.needs_secret { Err(problem) } else { Ok(()) };
        }
        if origin.keys.is_empty() {
            return Err(
                "an oci:// source must be public; mount a private artifact as an image volume".to_owned()
            );
        }
        for key in origin.keys.iter().chain(origin.optional_keys) {
            match secret.get(*key).map(|value| value.trim()).filter(|value| !value.is_empty()) {
                Some(value) if value.len() > MAX_SECRET_BYTES => {
                    return Err(format!("{key} in the Secret has more than {MAX_SECRET_BYTES} bytes"));
                }
                Some(value) if *key != AUTHORIZATION => drop(self.environment.insert(key, value.to_owned())),
                Some(value) if !value.contains(char::is_control) => {
                    self.headers = format!("{key}: {value}\n")
                }
                None if origin.optional_keys.contains(key) => {}
                _ => {
                    return Err(format!(
                        "the Secret in nodePublishSecretRef has no valid {key}; this source needs {keys}"
                    ));
                }
            }
        }
        Ok(())
    }
}

impl Origin {
    fn check_attributes(&self, attributes: &HashMap<String, String>) -> Result<(), String> {
        let known: Vec<_> =
            COMMON_ATTRIBUTES.into_iter().chain(self.attributes.iter().map(|(name, _)| *name)).collect();
        for (name, value) in attributes.iter().filter(|(name, _)| !name.starts_with(KUBELET)) {
            if !known.contains(&name.as_str()) {
                let name = format!("{name:.MAX_SHOWN_CHARS$}");
                return Err(format!("{name:?} is no attribute of this source; use {}", known.join(", ")));
            }
            if value.len() > MAX_ATTRIBUTE_BYTES {
                return Err(format!("the attribute {name} has more than {MAX_ATTRIBUTE_BYTES} bytes"));
            }
        }
        Ok(())
    }
}

fn attribute<'a>(attributes: &'a HashMap<String, String>, name: &str) -> Option<&'a str> {
    attributes.get(name).map(|value| value.trim()).filter(|value| !value.is_empty())
}

/// Refuses a login that would be taken for a host, a bucket or a path, and so be shown in an Event.
fn check_login(source: &str, origin: &Origin) -> Result<(), String> {
    let rest = source.split_once("://").unwrap_or_default().1;
    let rest = rest.split("@sha256:").next().unwrap_or_default();
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let port = authority.rsplit(['@', ']']).next().and_then(|host| host.split_once(':'));
    let is_cut = rest.contains('@') && port.is_some_and(|(_, port)| port.parse::<u16>().is_err());
    if is_cut || (authority.contains('@') && !origin.schemes.contains(&"https")) {
        return Err("only an http(s) source may contain a login, which must be percent-encoded; use nodePublishSecretRef".to_owned());
    }
    Ok(())
}

fn origin_of(source: &str) -> Result<&'static Origin, String> {
    let scheme = source.split_once("://").unwrap_or_default().0.to_ascii_lowercase();
    ORIGINS.iter().find(|origin| origin.schemes.contains(&scheme.as_str())).ok_or_else(|| {
        let schemes: Vec<_> = ORIGINS.iter().map(|origin| format!("{}://", origin.schemes[0])).collect();
        format!("a volume's source must begin with {} or https://", schemes.join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(attributes: &str, secret: &str) -> Result<MountRequest, String> {
        let map = |text: &str| {
            let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
            pairs.map(|(key, value)| (key.replace("k8s/", KUBELET), value.to_owned())).collect()
        };
        MountRequest::parse(&map(attributes), &map(secret))
    }

    #[test]
    fn only_the_sources_own_keys_reach_the_command() {
        let secret = "HF_TOKEN=good\n LD_PRELOAD=/x HF_TOKEN_PATH=/etc/shadow AWS_ACCESS_KEY_ID=a";
        let request = parse("source=hf://org/m include=*.json,--peer endpoint=https://hub", secret).unwrap();
        assert_eq!(request.flags, ["--include=*.json", "--include=--peer", "--hf-base-url=https://hub"]);
        assert_eq!(Vec::from_iter(request.environment), [("HF_TOKEN", "good".to_owned())]);
    }

    #[test]
    fn bad_volumes_get_a_sentence() {
        for (attributes, secret, words) in [
            ("", "", "needs a source"),
            ("source=file:///etc/", "", "must begin with hf://"),
            ("source=/etc", "", "must begin with hf://"),
            ("source=sftp://host/a", "", "must begin with hf://"),
            ("source=hf://org/m compete=true", "", "\"compete\" is no attribute"),
            ("source=hf://org/m roleArn=a", "", "\"roleArn\" is no attribute"),
            ("source=hf://org/m complete=yes", "", "must be \"true\" or \"false\""),
            ("source=hf://org/m endpoint=https://hub/${HTTPS_PROXY}", "", "dollar sign"),
            ("source=hf://org/m endpoint=https://user:secret@hub", "", "a login"),
            ("source=hf://org/m", "token=a", "no valid HF_TOKEN"),
            ("source=https://host/a", "Authorization=a\nHost:b", "no valid Authorization"),
            ("source=s3://b/m/", "", "or the attribute roleArn"),
            ("source=s3://b/m/", "AWS_ACCESS_KEY_ID=a", "no valid AWS_SECRET_ACCESS_KEY"),
            ("source=s3://b/m/ roleArn=a", "", "no token"),
            ("source=gs://b/m/", "", "GOOGLE_SERVICE_ACCOUNT_KEY"),
            ("source=abs://b/m/", "AZURE_STORAGE_ACCOUNT_NAME=a", "no valid AZURE_STORAGE_ACCOUNT_KEY"),
            ("source=oci://r/m:1", ".dockerconfigjson={}", "image volume"),
            ("source=s3://id:sec/ret@b/m/", "", "percent-encoded"),
            ("source=https://me:pass?word@host/a", "", "percent-encoded"),
            ("source=hf://token@org/m", "", "only an http(s) source"),
            (&format!("source=hf://org/{}", "m".repeat(8192)), "", "source has more than 8192 bytes"),
            (&format!("source=hf://org/m exclude={}", "*a,".repeat(33)), "", "32 patterns"),
            ("source=hf://org/m", &format!("HF_TOKEN={}", "a".repeat(16385)), "more than 16384 bytes"),
        ] {
            let error = parse(attributes, secret).err().unwrap_or_default();
            assert!(error.contains(words), "{attributes}: {error}");
        }
    }

    #[test]
    fn volumes_share_an_identity_only_with_equal_credentials() {
        let of_hub = |more, secret| parse(&format!("source=hf://org/m {more}"), secret).unwrap().identity();
        assert_eq!(
            of_hub("k8s/pod.name=a complete=true", "HF_TOKEN=1"),
            of_hub("k8s/pod.name=b", "HF_TOKEN=1")
        );
        assert_ne!(of_hub("", "HF_TOKEN=1"), of_hub("", "HF_TOKEN=2"));
        assert_ne!(of_hub("", "HF_TOKEN=1"), of_hub("", ""));
        let of_role = |namespace, token| {
            let tokens = format!(r#"k8s/serviceAccount.tokens={{"{STS_AUDIENCE}":{{"token":"{token}"}}}}"#);
            parse(&format!("source=s3://b/m/ roleArn=r k8s/pod.namespace={namespace} {tokens}"), "")
                .unwrap()
                .identity()
        };
        assert_eq!(of_role("a", "1"), of_role("a", "2"));
        assert_ne!(of_role("a", "1"), of_role("b", "1"));
    }

    #[test]
    fn a_shown_source_has_no_secret() {
        for (source, shown) in [
            ("https://u:p@host/a@b?sig", "https://host/a@b"),
            ("hf://org/m@v1", "hf://org/m@v1"),
            ("https://[fd00::1]:8/a@b#token", "https://[fd00::1]:8/a@b"),
            ("oci://r:5000/m:v1@sha256:0a", "oci://r:5000/m:v1@sha256:0a"),
        ] {
            assert_eq!(parse(&format!("source={source}"), "").unwrap().shown_source(), shown);
        }
    }
}
