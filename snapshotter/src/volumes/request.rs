//! Turns a volume's attributes and its Secret into the request for its mount.
//!
//! A pod's author writes both, and the mount runs as root. So only the keys in these tables pass, and none of them names a file.

use std::collections::HashMap;

use d7y_types::{Sha256Digest, volume};
use d7y_volume::{ACCOUNT_TOKEN, AUTHORIZATION, Access, Location};
use serde_json::Value;

use super::converge::Wanted;
use super::record::PodName;

/// The prefix of the attributes that the kubelet adds.
const KUBELET: &str = "csi.storage.k8s.io/";
/// The chart has the kubelet request a token of the pod's service account for each of these audiences.
const STS_AUDIENCE: &str = "sts.amazonaws.com";
const POD_IDENTITY_AUDIENCE: &str = "pods.eks.amazonaws.com";
const COMMON_ATTRIBUTES: [&str; 4] = ["source", "complete", "include", "exclude"];
/// The attributes that stand for a variable of the store's client.
const VARIABLES: [(&str, &str); 2] = [("roleArn", "AWS_ROLE_ARN"), ("stsEndpoint", "AWS_ENDPOINT_URL_STS")];
/// The keys of a Secret that are no credentials. A running mount does not take new values.
const SETTINGS: [&str; 3] = ["AWS_REGION", "AWS_DEFAULT_REGION", "AWS_ENDPOINT_URL"];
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
    /// Beside [`COMMON_ATTRIBUTES`].
    attributes: &'static [&'static str],
    /// The keys that a Secret must have.
    keys: &'static [&'static str],
    optional_keys: &'static [&'static str],
    /// Without a Secret, its client would use the node's own identity.
    needs_secret: bool,
}

const OPEN: Origin =
    Origin { schemes: &[], attributes: &[], keys: &[], optional_keys: &[], needs_secret: false };
const STORE: Origin = Origin { attributes: &["endpoint", "region"], needs_secret: true, ..OPEN };

const ORIGINS: [Origin; 10] = [
    Origin { schemes: &["hf"], attributes: &["endpoint"], keys: &["HF_TOKEN"], ..OPEN },
    Origin {
        schemes: &["ms", "modelscope"],
        attributes: &["endpoint"],
        keys: &["MODELSCOPE_API_TOKEN"],
        ..OPEN
    },
    Origin {
        schemes: &["s3"],
        attributes: &["endpoint", "region", "roleArn", "stsEndpoint", "podIdentity"],
        keys: &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
        optional_keys: &["AWS_SESSION_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION", "AWS_ENDPOINT_URL"],
        ..STORE
    },
    Origin { schemes: &["gs", "gcs"], attributes: &[], keys: &["GOOGLE_SERVICE_ACCOUNT_KEY"], ..STORE },
    Origin {
        schemes: &["abs", "az"],
        attributes: &["endpoint"],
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
    pub access: Access,
    /// The pod waits for the complete model.
    is_complete_wanted: bool,
    /// The pod's service account, if its token is the credential.
    account: Option<String>,
}

/// The files that a volume with these attributes names.
pub fn location_of(attributes: &HashMap<String, String>) -> Result<Location, String> {
    MountRequest::without_credentials(attributes).map(|(request, _)| request.access.location)
}

impl MountRequest {
    /// The error is a sentence for the pod's Event.
    pub fn parse(
        attributes: &HashMap<String, String>,
        secret: &HashMap<String, String>,
        identity_agent: &str,
    ) -> Result<Self, String> {
        let (mut request, origin) = Self::without_credentials(attributes)?;
        let has_secret = secret.keys().any(|key| !key.starts_with(KUBELET));
        let (name, audience) = match (attribute(attributes, "roleArn"), switch(attributes, "podIdentity")?) {
            (None, false) => return request.add_secret(origin, secret).map(|()| request),
            (Some(_), false) if !has_secret => ("roleArn", STS_AUDIENCE),
            (None, true) if !has_secret => {
                request.access.location.identity_agent = Some(identity_agent.to_owned());
                ("podIdentity", POD_IDENTITY_AUDIENCE)
            }
            _ => return Err("give only one of roleArn, podIdentity and nodePublishSecretRef".to_owned()),
        };
        // Since Kubernetes 1.35, a driver can have the tokens among the secrets.
        let key = format!("{KUBELET}serviceAccount.tokens");
        let tokens = secret
            .get(&key)
            .or(attributes.get(&key))
            .and_then(|text| serde_json::from_str::<Value>(text).ok());
        let token = tokens.as_ref().and_then(|tokens| tokens[audience]["token"].as_str());
        let token = token.ok_or(format!(
            "the kubelet sent no token for {name}; check tokenRequests in the CSIDriver d7y.io"
        ))?;
        request.access.credentials.insert(ACCOUNT_TOKEN.to_owned(), token.to_owned());
        Ok(Self { account: Some(of_kubelet(attributes, "serviceAccount.name")), ..request })
    }

    fn without_credentials(attributes: &HashMap<String, String>) -> Result<(Self, &'static Origin), String> {
        let value = |name: &str| attribute(attributes, name).map(str::to_owned);
        let source =
            value("source").ok_or("volumeAttributes needs a source, such as hf://ORG/NAME@REVISION")?;
        let origin = origin_of(&source)?;
        origin.check_attributes(attributes)?;
        check_login(&source, origin)?;
        if value("endpoint").is_some_and(|endpoint| endpoint.contains('@')) {
            return Err("only the attribute source may contain a login".to_owned());
        }
        let patterns = |name: &str| {
            let patterns = volume::patterns(attribute(attributes, name).unwrap_or_default());
            if patterns.iter().filter(|pattern| pattern.contains(['*', '?', '[', '{'])).count() > MAX_GLOBS {
                return Err(format!("the attribute {name} can have {MAX_GLOBS} patterns with wildcards"));
            }
            Ok(patterns.into_iter().map(str::to_owned).collect())
        };
        let location = Location {
            source,
            include: patterns("include")?,
            exclude: patterns("exclude")?,
            endpoint: value("endpoint"),
            region: value("region"),
            variables: VARIABLES
                .iter()
                .filter_map(|(name, variable)| Some((variable.to_string(), value(name)?)))
                .collect(),
            identity_agent: None,
        };
        let [namespace, name, uid] =
            ["pod.namespace", "pod.name", "pod.uid"].map(|key| of_kubelet(attributes, key));
        let request = Self {
            pod: PodName { namespace, name, uid },
            access: Access { location, ..Access::default() },
            is_complete_wanted: switch(attributes, "complete")?,
            account: None,
        };
        Ok((request, origin))
    }

    pub fn wanted(&self) -> Wanted {
        Wanted {
            identity: self.identity(),
            credentials: hash(&self.access),
            is_complete_wanted: self.is_complete_wanted,
        }
    }

    /// Equal for requests that name the same files with the same credentials. The pods of a service account have different tokens.
    /// Each pod can change its mount's credentials, so a mount with credentials belongs to one namespace.
    pub fn identity(&self) -> String {
        let Access { location, credentials } = &self.access;
        let namespace = (!credentials.is_empty()).then_some(&self.pod.namespace);
        hash(&(location, namespace, &self.account, self.account.is_none().then_some(credentials)))
    }

    /// The source without a login, a query or a fragment, each of which may be a secret.
    pub fn shown_source(&self) -> String {
        let (scheme, rest) = self.access.location.source.split_once("://").unwrap_or_default();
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
            let or_role =
                if origin.schemes == ["s3"] { ", or the attribute roleArn or podIdentity" } else { "" };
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
                Some(value) if *key != AUTHORIZATION || !value.contains(char::is_control) => {
                    let Access { location, credentials } = &mut self.access;
                    let place = if SETTINGS.contains(key) { &mut location.variables } else { credentials };
                    place.insert(key.to_string(), value.to_owned());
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
        let known: Vec<_> = COMMON_ATTRIBUTES.into_iter().chain(self.attributes.iter().copied()).collect();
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

fn of_kubelet(attributes: &HashMap<String, String>, name: &str) -> String {
    attribute(attributes, &format!("{KUBELET}{name}")).unwrap_or_default().to_owned()
}

fn switch(attributes: &HashMap<String, String>, name: &str) -> Result<bool, String> {
    let value = attribute(attributes, name).map_or(Ok(false), str::parse);
    value.map_err(|_| format!(r#"the attribute {name} must be "true" or "false""#))
}

fn hash(value: &impl serde::Serialize) -> String {
    Sha256Digest::of_fields([serde_json::to_string(value).expect("its maps have text as keys")]).to_hex()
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
        MountRequest::parse(&map(attributes), &map(secret), "http://agent.test")
    }

    #[test]
    fn only_the_sources_own_keys_reach_the_mount() {
        let secret = "HF_TOKEN=good\n LD_PRELOAD=/x HF_TOKEN_PATH=/etc/shadow AWS_ACCESS_KEY_ID=a";
        let request = parse("source=hf://org/m include=*.json,--peer endpoint=https://hub", secret).unwrap();
        let Access { location, credentials } = request.access;
        assert_eq!(location.include, ["*.json", "--peer"]);
        assert_eq!((location.endpoint.as_deref(), location.variables.len()), (Some("https://hub"), 0));
        assert_eq!(Vec::from_iter(credentials), [("HF_TOKEN".to_owned(), "good".to_owned())]);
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
            ("source=s3://b/m/ podIdentity=true", "", "no token for podIdentity"),
            ("source=s3://b/m/ podIdentity=true roleArn=a", "", "only one of"),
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
        assert_ne!(of_hub("k8s/pod.namespace=a", "HF_TOKEN=1"), of_hub("", "HF_TOKEN=1"));
        assert_eq!(of_hub("k8s/pod.namespace=a", ""), of_hub("", ""));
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
