//! The names in an audit record: of its action, of its target, and of clusters.

use axum::body::{Body, HttpBody, to_bytes};
use axum::extract::Request;
use d7y_manager_db::DbError;
use d7y_manager_db::entity::cluster;
use serde_json::{Value, json};

use crate::manager::Manager;
use crate::preheat::REMOVAL;

/// A larger request is recorded without the name in its body, because refused requests are read too.
const MAX_BODY_BYTES: usize = 64 << 10;
const MAX_NAME_CHARS: usize = 255;
/// A route's summary names its action before the first of these.
const ACTION_ENDS: [&str; 6] = [";", ":", " that ", " with its ", ", and ", ", as "];
/// The actions of the routes that start a job, by the job's type.
const JOB_ACTIONS: [(&str, &str); 2] = [("preheat", "Start a preheat"), (REMOVAL, "Start a removal")];
/// The records that belong to no route, by path.
const OTHER_ACTIONS: [(&str, &str); 4] = [
    ("login", "Sign in"),
    ("--reset-root-password", "Reset root's password"),
    ("/d7y.manager.v1.Hosts/Join", "Join as a host"),
    ("/d7y.manager.v1.Hosts/Revoke", "Revoke a host"),
];

/// Returns the action of a request, and the name or `#id` in its path.
pub(super) fn of_request(method: &str, path: &str) -> (String, Option<String>) {
    let mut routes = crate::rest::openapi()["paths"].as_object().into_iter().flatten();
    let routed = routes.find_map(|(template, methods)| {
        let pairs = || template.split('/').zip(path.split('/'));
        let fits = template.split('/').count() == path.split('/').count()
            && pairs().all(|(expected, given)| expected == given || expected.starts_with('{'));
        let summary = fits.then(|| methods[method.to_lowercase()]["summary"].as_str())??;
        let end = ACTION_ENDS.iter().filter_map(|end| summary.find(*end)).min().unwrap_or(summary.len());
        let named = pairs().find(|(expected, _)| expected.starts_with('{'));
        let named = named.map(|(key, given)| if key == "{id}" { format!("#{given}") } else { given.into() });
        Some((summary[..end].to_owned(), named))
    });
    let other = OTHER_ACTIONS.iter().find(|(known, _)| *known == path);
    routed.unwrap_or_else(|| (other.map_or_else(|| format!("{method} {path}"), |it| it.1.to_owned()), None))
}

/// Replaces the action of a route that starts a job, if the record has the job's type.
pub(super) fn of_job(action: String, change: &Value) -> String {
    let known = JOB_ACTIONS.iter().find(|it| change["type"] == it.0 || change["after"]["type"] == it.0);
    known.filter(|_| action.starts_with(JOB_ACTIONS[0].1)).map_or(action, |it| it.1.to_owned())
}

/// The name of the row that a path such as `/api/v1/users/3/password` addresses, followed by its owner's.
pub(super) async fn of_path(app: &Manager, path: &str) -> Result<Option<String>, DbError> {
    let address = path
        .split('/')
        .zip(path.split('/').skip(1))
        .find_map(|(list, id)| Some((list, id.parse::<i64>().ok()?)));
    let (Some((list, id)), db) = (address, &app.db) else { return Ok(None) };
    let url = |args: &str| of_fields(&serde_json::from_str(args).unwrap_or_default()).unwrap_or_default();
    let found = match list {
        "clusters" => db.cluster(id).await?.map(|row| (row.name, None)),
        "users" => db.user(id).await?.map(|row| (row.name, None)),
        "roles" => db.role(id).await?.map(|row| (row.name, None)),
        "oidc-providers" => {
            db.providers().await?.into_iter().find(|row| row.id == id).map(|row| (row.name, None))
        }
        "registry-credentials" => {
            db.credentials().await?.into_iter().find(|row| row.id == id).map(|row| (row.registry, None))
        }
        "join-tokens" => {
            let found = db.join_tokens(app.clock.wall()).await?.into_iter().find(|row| row.id == id);
            found.and_then(|row| Some((row.name?, None)))
        }
        "personal-access-tokens" => db.token_by_id(id).await?.map(|row| (row.name, Some(row.user_id))),
        "sessions" => db.session_by_id(id).await?.map(|row| (row.address, Some(row.user_id))),
        "schedules" => db.schedule(id).await?.map(|row| (url(&row.args), Some(row.user_id))),
        "jobs" | "preheats" => db.job(id).await?.map(|row| (url(&row.args), Some(row.user_id))),
        _ => None,
    };
    let Some((name, Some(owner))) = found else { return Ok(found.map(|(name, _)| name)) };
    let owner = db.user(owner).await?.map(|user| format!(" ({})", user.name));
    Ok(Some(name + owner.as_deref().unwrap_or_default()))
}

/// The `target` and the job's `type` that a request's body gives. The request keeps its body.
pub(super) async fn of_body(request: &mut Request) -> Option<Value> {
    request.body().size_hint().upper().filter(|bytes| *bytes <= MAX_BODY_BYTES as u64)?;
    let body = to_bytes(std::mem::take(request.body_mut()), MAX_BODY_BYTES).await.ok()?;
    *request.body_mut() = Body::from(body.clone());
    let fields: Value = serde_json::from_slice(&body).ok()?;
    let kind = JOB_ACTIONS.iter().map(|it| it.0).find(|kind| fields["type"] == *kind);
    Some(json!({ "target": of_fields(&fields), "type": kind }))
}

pub(super) fn of_change(change: &Value) -> Option<String> {
    of_fields(&change["after"]).or_else(|| of_fields(&change["before"]))
}

/// A URL is named without its query, and not at all if it may contain a login.
fn of_fields(fields: &Value) -> Option<String> {
    let keys = ["/name", "/registry", "/image", "/url", "/args/url"];
    let (key, text) = keys.into_iter().find_map(|key| Some((key, fields.pointer(key)?.as_str()?)))?;
    // A digest and a model's revision also follow an `@`.
    let authority = text.split_once("://").map_or(text, |(_, rest)| rest).split('/').next()?;
    let has_login =
        key != "/name" && authority.contains([':', '@']) && text.replace("@sha256:", "").contains('@');
    (!has_login).then(|| text.chars().take_while(|c| *c != '?').take(MAX_NAME_CHARS).collect())
}

/// Replaces the ids of clusters with their names, and a missing restriction with `all clusters`.
pub(super) fn name_clusters(value: &mut Value, clusters: &[cluster::Model]) {
    let name = |id: &mut Value| {
        if let Some(row) = clusters.iter().find(|row| id.as_i64() == Some(row.id)) {
            *id = row.name.clone().into();
        }
    };
    if let Value::Array(items) = value {
        items.iter_mut().for_each(|item| name_clusters(item, clusters));
    }
    for (key, field) in value.as_object_mut().into_iter().flatten() {
        match (key.as_str(), &mut *field) {
            ("clusters" | "cluster", Value::Null) => *field = "all clusters".into(),
            ("cluster_ids", Value::Array(ids)) if ids.is_empty() => *field = "all clusters".into(),
            ("clusters" | "cluster_ids", Value::Array(ids)) => ids.iter_mut().for_each(name),
            ("cluster_id", id) => name(id),
            (_, inner) => name_clusters(inner, clusters),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn console_translates_every_change_and_no_unknown_action() {
        let lines = include_str!("../../../console/src/zh-actions.ts").lines();
        let translated: BTreeSet<_> = lines.filter_map(|line| line.split('"').nth(1)).collect();
        let mut actions = BTreeSet::from(OTHER_ACTIONS.map(|(_, action)| action.to_owned()));
        actions.extend(JOB_ACTIONS.map(|(_, action)| action.to_owned()));
        let mut recorded = actions.clone();
        for (path, methods) in crate::rest::openapi()["paths"].as_object().unwrap() {
            for (method, operation) in methods.as_object().unwrap() {
                let (action, _) = of_request(method, path);
                if method != "get" && operation["x-permission"] != "open" {
                    recorded.insert(action.clone());
                }
                actions.insert(action);
            }
        }
        let missing = recorded.iter().map(String::as_str).filter(|it| !translated.contains(it));
        let unknown = translated.iter().copied().filter(|it| !actions.contains(*it));
        assert_eq!(Vec::from_iter(missing.chain(unknown)), [""; 0]);
    }
}
