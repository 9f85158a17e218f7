//! Turns a request for a file into a task: finds the version at the origin, and decides who may share it.

use d7y_origin::{
    FileAccess, FileIdentity, OriginError, Samples, Sharing, TreeProtocol, is_resumable, origin_url,
};
use d7y_proto::local::{File, GetFile};
use d7y_proto::{file_from_wire, file_to_wire};
use d7y_types::{Content, FailureCode, FileRef, FileVersion};

use crate::services::Services;
use d7y_peer_engine::access::user::{self, Requester};
use d7y_peer_engine::failure::{OpenFailure, of_origin};

/// Ends the tag that a client is told to send next if its file is the same without its headers. The origin is then not asked again
/// for the next request. It is no part of the task's name.
const PUBLIC: &str = "\npublic";
const HAS_OUTDATED: &str =
    "the node has a copy that may be outdated; to use it, set fetch.serveOutdatedFiles";

pub struct Resolved {
    pub file: FileRef,
    pub access: FileAccess,
    /// The origin cannot be reached, and this is the version that it had last.
    pub is_stale: bool,
    /// The line that says why the file is not shared.
    pub notice: Option<String>,
    /// The file as the client named it.
    asked: File,
}

pub async fn resolve(
    services: &Services,
    wanted: GetFile,
    client: Requester,
) -> Result<Resolved, OpenFailure> {
    let invalid = |problem: String| OpenFailure::new(FailureCode::NotFound, problem);
    let client = if wanted.for_pod && client == Requester::Owner { Requester::Pod } else { client };
    let asked = wanted.file.unwrap_or_default();
    let file = file_from_wire(asked.clone()).map_err(|error| invalid(error.to_string()))?;
    services.engine.access.blocklist().admit(&Content::File(file.clone()))?;
    let restrict = |access: FileAccess| match client {
        Requester::Owner => access,
        Requester::User => access.restricted(),
        Requester::Pod => access.for_pod(),
    };
    if client != Requester::Owner {
        user::admit(&services.engine.access, &file, &restrict(FileAccess::default())).await?;
    }
    let mut it =
        Resolved { file, access: restrict(FileAccess::default()), is_stale: false, notice: None, asked };
    if !it.file.has_origin() {
        return Ok(it);
    }
    if let Some(blob) = it.file.blob() {
        // A lent login would be used for everybody's pulls.
        if client == Requester::Owner
            && let Some(login) =
                wanted.headers.iter().find(|header| header.name.eq_ignore_ascii_case("authorization"))
        {
            services.origin.lend(&blob.registry, &blob.repository, &login.value);
        }
        return Ok(it);
    }
    let (url, login) = origin_url(&it.file.url).map_err(|error| of_origin(&error))?;
    it.file.ignored_parameters = FileRef::ignorable(&url, &it.file.ignored_parameters);
    it.file.url = url;
    if let Some(tag) = it.asked.tag.strip_suffix(PUBLIC) {
        it.file.tag = tag.to_owned();
    } else {
        let login = login.as_deref().map(|login| ("Authorization", login));
        let headers = wanted.headers.iter().map(|header| (header.name.as_str(), header.value.as_str()));
        let access = FileAccess::with_headers(login.into_iter().chain(headers));
        it.access = restrict(access.map_err(|error| invalid(error.to_string()))?);
    }
    if it.asked.version.is_none() {
        it.find_version(services, wanted.fresh).await?;
    }
    if it.is_http() && !is_resumable(&it.file.version, it.file.digest) {
        it.file.version.step.get_or_insert_with(rand::random);
    }
    if client == Requester::User {
        user::bind_to_url(&mut it.file);
    }
    it.file.is_private = it.access.has_headers();
    if it.file.is_private && it.is_http() {
        services.engine.access.keep_private(&mut it.file, &it.access);
    }
    Ok(it)
}

impl Resolved {
    /// The file for the client's next request, which then resolves to the same task without a request to the origin.
    pub fn next_request(&self) -> File {
        File { version: file_to_wire(&self.file).version, ..self.asked.clone() }
    }

    /// True for a copy that no other request can find.
    pub fn is_one_off(&self) -> bool {
        self.is_http() && !is_resumable(&self.file.version, self.file.digest)
    }

    fn is_http(&self) -> bool {
        self.file.has_origin() && TreeProtocol::of(&self.file.url).is_none()
    }

    async fn find_version(&mut self, services: &Services, fresh: bool) -> Result<(), OpenFailure> {
        // The last known version is at hand, or the client waits at the origin itself.
        let origin = services.origin.without_quota_waits();
        let samples = if self.file.digest.is_some() || fresh { Samples::Unneeded } else { Samples::Needed };
        let error = match origin.identify_download(&self.file.url, &self.access, samples).await {
            Ok(identity) => {
                self.adopt(identity);
                if fresh {
                    self.file.version.step = Some(rand::random());
                }
                return Ok(());
            }
            // The client may be able to read this address itself.
            Err(error @ OriginError::Address { .. }) => {
                return Err(OpenFailure::new(FailureCode::Unavailable, error.to_string()));
            }
            Err(error) => error,
        };
        let failure = of_origin(&error);
        // Other protocols have no status that tells a refusal from an outage.
        if !error.is_outage() || !self.is_http() || self.access.has_headers() || fresh {
            return Err(failure);
        }
        self.file.version =
            services.engine.cache.last_version(&self.file).await.ok_or_else(|| failure.clone())?;
        if self.file.digest.is_some() {
            return Ok(());
        }
        if !services.config.fetch.serve_outdated_files {
            let message = format!("{}; {HAS_OUTDATED}", failure.message);
            return Err(OpenFailure { message, ..failure });
        }
        self.is_stale = true;
        tracing::warn!(
            url = self.file.without_query(),
            error = failure.message,
            "failed to check the file at its origin; serving the last known version"
        );
        Ok(())
    }

    fn adopt(&mut self, FileIdentity { version, sharing }: FileIdentity) {
        // The digest identifies the bytes, so mirrors with validators of their own may each contribute some.
        self.file.version = match version.bytes.filter(|_| self.file.digest.is_some() && self.is_http()) {
            Some(bytes) if version.is_named() => FileVersion { bytes: Some(bytes), ..FileVersion::default() },
            _ => version,
        };
        let reason = match sharing {
            Sharing::Cluster => {
                if self.is_http() && self.access.has_headers() {
                    self.access = self.access.anonymous();
                    self.asked.tag.push_str(PUBLIC);
                }
                return;
            }
            Sharing::Never(reason) if self.file.digest.is_none() => {
                let bytes = self.file.version.bytes;
                self.file.version =
                    FileVersion { bytes, step: Some(rand::random()), ..FileVersion::default() };
                reason.to_string()
            }
            Sharing::Never(_) if !self.access.has_headers() => return,
            Sharing::Never(_) | Sharing::SameHeaders => {
                "its content may depend on the request's headers".to_owned()
            }
        };
        self.notice =
            Some(format!("a file from {} is downloaded without sharing: {reason}", self.file.host()));
    }
}
