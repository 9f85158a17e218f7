//! Turns a model volume into the source and the flags of a preheat. The CSI driver's own parser reads the attributes.

use std::collections::HashMap;

use d7y_command::files::Choice;
use d7y_origin::image::ImageName;
use d7y_snapshotter::volumes::location_of;
use d7y_volume::Location;
use serde_json::Value;

use super::pods::{shown, text};
use crate::source::args::glob;

/// The source, and `command` with the volume's settings. The error never quotes the source, which may hold a secret.
pub fn of(attributes: &Value, command: &Choice) -> Result<(String, Choice), String> {
    let attributes = attributes.as_object().into_iter().flatten();
    let attributes: HashMap<_, _> =
        attributes.map(|(name, value)| (name.clone(), text(value).unwrap_or_default())).collect();
    if let Some(name) = attributes.iter().filter(|(_, value)| is_unrendered(value)).map(|it| it.0).min() {
        return Err(format!("the attribute {} is not rendered", shown(&name.as_str().into())));
    }
    let Location { source, include, exclude, endpoint, region, .. } = location_of(&attributes)?;
    let mut choice = unfiltered(command);
    // An artifact is preheated whole.
    if source.starts_with("oci://") {
        let name = source.parse::<ImageName>().map_err(|error| error.to_string())?;
        return Ok((format!("oci://{name}"), choice));
    }
    let globs = |patterns: Vec<String>| -> Result<Vec<_>, String> {
        patterns.iter().map(|pattern| glob(pattern).map_err(|error| error.to_string())).collect()
    };
    (choice.include, choice.exclude) = (globs(include)?, globs(exclude)?);
    let flag = match source.split(':').next().unwrap_or_default().to_ascii_lowercase().as_str() {
        "hf" => &mut choice.hubs.hf_base_url,
        "ms" | "modelscope" => &mut choice.hubs.ms_base_url,
        _ => &mut choice.storage.endpoint,
    };
    *flag = endpoint.or(flag.take());
    choice.storage.region = region.or(choice.storage.region);
    if let Some(endpoint) = choice.storage.endpoint.as_deref().filter(|it| !is_own_store(it, command)) {
        let endpoint = shown(&endpoint.into());
        return Err(format!(
            "its endpoint {endpoint} would get your store's credentials; name it with --storage-endpoint to allow that"
        ));
    }
    choice.hubs.is_anonymous = names_another_hub(&choice, command);
    Ok((source, choice))
}

/// `command` without the flags that a pod cannot give, and that would select other files or tasks. Headers may hold credentials.
pub fn unfiltered(command: &Choice) -> Choice {
    let mut choice = Choice {
        digest: None,
        checksums: None,
        header: Vec::new(),
        filter_query: Vec::new(),
        tag: String::new(),
        application: String::new(),
        recursive: false,
        include: Vec::new(),
        exclude: Vec::new(),
        hf_revision: "main".to_owned(),
        ..command.clone()
    };
    "master".clone_into(&mut choice.hubs.ms_revision);
    choice
}

/// Compares the fields that [`of`] sets.
pub fn select_the_same(one: &Choice, other: &Choice) -> bool {
    let [one, other] = [one, other].map(|Choice { include, exclude, hubs, storage, .. }| {
        (include, exclude, &hubs.hf_base_url, &hubs.ms_base_url, &storage.endpoint, &storage.region)
    });
    one == other
}

/// True for a volume in an object store whose endpoint may be in its Secret. Peers know a file by its URL, and so by that endpoint.
pub fn may_hide_endpoint(csi: &Value) -> bool {
    let scheme = csi["volumeAttributes"]["source"].as_str().and_then(|source| source.split(':').next());
    scheme.is_some_and(|scheme| !["hf", "ms", "modelscope", "oci", "http", "https"].contains(&scheme))
        && csi["volumeAttributes"]["endpoint"].is_null()
        && csi["nodePublishSecretRef"].is_object()
}

/// True for a placeholder of Helm or `envsubst`.
pub fn is_unrendered(text: &str) -> bool {
    text.contains("{{") || text.contains("${")
}

/// The user's token belongs to the hub of the command. The author of a chart must not be able to have it sent elsewhere.
fn names_another_hub(volume: &Choice, command: &Choice) -> bool {
    let configured = command.peer.config_for_downloads().unwrap_or_default().hub;
    let differs = |named: &Option<String>, own: &Option<String>, default: &str| {
        let own = own.as_deref().unwrap_or(default).trim_end_matches('/');
        named.as_ref().is_some_and(|named| named.trim_end_matches('/') != own)
    };
    differs(&volume.hubs.hf_base_url, &command.hubs.hf_base_url, &configured.endpoint)
        || differs(&volume.hubs.ms_base_url, &command.hubs.ms_base_url, &configured.modelscope_endpoint)
}

/// Credentials come from flags, the environment or the machine's role, so only an endpoint that the user has named may get them.
fn is_own_store(endpoint: &str, command: &Choice) -> bool {
    let variables = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT", "AZURE_STORAGE_ENDPOINT"];
    let mut own = variables
        .into_iter()
        .filter_map(|name| std::env::var(name).ok())
        .chain(command.storage.endpoint.clone());
    own.any(|own| own.trim_end_matches('/') == endpoint.trim_end_matches('/'))
}
