//! The manager's REST API, for the console, the CLI and Harbor.
//!
//! `routes` lists each `Route` with the permission that it needs, and `access` checks the `Caller` against it. Each resource has a file
//! of handlers, from whose types `document` derives the OpenAPI document. `audit` records changes, and failures are `ApiError`s.
//!
//! The formats follow Dragonfly's Open API, so that its clients work: integer ids, times in RFC 3339, and lists as bare arrays with
//! `page`, `per_page` and a `Link` header.

mod access;
mod applications;
mod audit;
mod body;
mod clusters;
mod console;
mod credentials;
mod dependents;
mod document;
mod error;
mod events;
mod file_lookup;
mod files;
mod hosts;
mod job_view;
mod jobs;
mod listing;
mod live;
mod login;
mod members;
mod offline;
mod openapi;
mod pages;
mod parameters;
mod preheated;
mod preheats;
mod preview;
mod providers;
mod pushes;
mod roles;
mod routes;
mod schedules;
mod serve;
mod sessions;
mod single_sign_on;
mod support;
mod tenure;
mod tokens;
mod users;
mod versions;

use std::sync::{Arc, LazyLock};

use axum::extract::DefaultBodyLimit;
use axum::response::Redirect;
use axum::{Extension, Json, Router};
use serde_json::Value;

use crate::auth::permission::Permission::{Open, Own, Read, Write};
use crate::auth::permission::Resource::{
    Audits, Clusters, Credentials, Hosts, Jobs, Peers, Providers, Roles, Schedulers, SeedPeers, Support,
    Tasks, Tokens, Users,
};
use crate::manager::Manager;
pub(crate) use body::Fault as SchemaFault;
#[cfg(feature = "fuzzing")]
pub(crate) use jobs::exercise as exercise_job;
use routes::Routes;
pub(crate) use serve::{Endpoint, Limits, serve};

/// A request's body; a job with a long list of headers has some KiB.
const MAX_BODY_BYTES: usize = 1 << 20;

pub(crate) fn router(manager: Arc<Manager>) -> Router {
    routes()
        .into_router(manager)
        .layer(Extension(events::Streams::default()))
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
}

/// The REST API in OpenAPI 3.1.
pub fn openapi() -> &'static Value {
    static DOCUMENT: LazyLock<Value> = LazyLock::new(|| document::of(routes().operations()));
    &DOCUMENT
}

/// Every route with who may use it.
fn routes() -> Routes {
    let parts = [of_clusters, of_jobs, of_people, of_signing_in, of_what_goes_on, for_programs, for_browsers];
    parts.into_iter().fold(Routes::default(), |routes, add| add(routes))
}

fn of_clusters(routes: Routes) -> Routes {
    routes
        .of("cluster", "/api/v1/clusters", Clusters)
        .get("", clusters::list, "ls", "List clusters")
        .post("", clusters::create, "create", "Create a cluster")
        .get("/{id}", clusters::get, "get", "Show a cluster")
        .patch("/{id}", clusters::change, "set", "Change a cluster; its daemons apply that without a restart")
        .delete("/{id}", clusters::delete, "rm", "Delete a cluster that has no scheduler and no seed peer")
        .of("cluster", "/api/v1/clusters", Write(Clusters))
        .get("/{id}/dependents", clusters::dependents, "dependents", "List what is deleted with a cluster")
        .recorded_by_handler()
        .of("cluster", "/api/v1", Clusters)
        .get("/cluster-keys", clusters::keys, "keys", "List the keys that can be set for a cluster's daemons")
        .get("/cluster-scores", clusters::explain, "explain", "Show which cluster a node is sent to, and why")
        .of("application", "/api/v1/applications", Clusters)
        .get("", applications::list, "ls", "List the applications of all clusters")
        .post("", applications::create, "create", "Give an application a priority and limits in a cluster")
        .get("/{name}", applications::get, "get", "Show an application")
        .patch("/{name}", applications::change, "set", "Change an application; peers need no restart")
        .delete("/{name}", applications::delete, "rm", "Delete an application; its programs lose the limits")
        .of("scheduler", "/api/v1/schedulers", Schedulers)
        .get("", members::schedulers, "ls", "List the connected schedulers")
        .of("seed-peer", "/api/v1/seed-peers", SeedPeers)
        .get("", members::seed_peers, "ls", "List the connected seeds")
        .of("peer", "/api/v1/peers", Peers)
        .get("", members::peers, "ls", "List the connected nodes and seeds")
        .get("/offline", offline::list, "offline", "List the offline nodes and seeds, and since when")
        .of("peer", "/api/v1/peers/offline", Hosts)
        .delete("/{name}", offline::forget, "forget", "Forget an offline peer that was removed on purpose")
        .of("registry-credential", "/api/v1/registry-credentials", Credentials)
        .get("", credentials::list, "ls", "List the registries for which preheats have a login")
        .post("", credentials::keep, "create", "Store a registry login for preheats, or replace it")
        .delete("/{id}", credentials::delete, "rm", "Delete a stored registry login")
        .post("/{id}/test", credentials::test, "test", "Test a stored login at its registry")
}

fn of_jobs(routes: Routes) -> Routes {
    routes
        .of("job", "/api/v1/jobs", Jobs)
        .get("", jobs::list, "ls", "List jobs, the newest first")
        .post("", jobs::create, "create", "Start a preheat, or a removal")
        .get("/{id}", jobs::get, "get", "Show a job with its progress")
        .delete("/{id}", jobs::end, "cancel", "Cancel a job; peers keep what they have downloaded")
        .post("/{id}/retry", jobs::retry, "retry", "Retry a job: start another for the peers that it missed")
        .of("job", "/api/v1/preheated", Jobs)
        .get("", preheated::list, "stat", "List what was preheated, and which peers have it now")
        .of("preheat", "/api/v1/preheat-settings", Jobs)
        .get("", preview::settings, "settings", "Show the clusters and settings that a preheat can use")
        .of("preheat", "/api/v1/preheat-nodes", Read(Jobs))
        .post("", preview::nodes, "nodes", "List the nodes that preheats for these workloads would be for")
        .of("schedule", "/api/v1/schedules", Jobs)
        .get("", schedules::list, "ls", "List schedules")
        .post("", schedules::create, "create", "Preheat an image on a cron schedule")
        .get("/{id}", schedules::get, "get", "Show a schedule")
        .patch("/{id}", schedules::change, "set", "Pause a schedule, or change its times")
        .delete("/{id}", schedules::delete, "rm", "Delete a schedule")
        .of("oapi", "/oapi/v1/pushes", Jobs)
        .post("", pushes::notified, "pushed", "Preheat a pushed image: the webhook of Harbor or Distribution")
        .recorded_by_handler()
}

fn of_people(routes: Routes) -> Routes {
    routes
        .of("user", "/api/v1/users", Users)
        .get("", users::list, "ls", "List users")
        .post("", users::create, "create", "Create a user")
        .get("/{id}", users::get, "get", "Show a user")
        .patch("/{id}", users::change, "set", "Change a user")
        .delete("/{id}", users::delete, "rm", "Delete a user with its tokens, sessions and schedules")
        .get("/{id}/sessions", sessions::of_user, "sessions", "List a user's sessions of the console")
        .post("/{id}/password", users::generate_password, "reset-password", "Reset another user's password")
        .of("user", "/api/v1/users", Write(Users))
        .get("/{id}/dependents", users::dependents, "dependents", "List what is deleted with a user")
        .recorded_by_handler()
        .of("user", "/api/v1", Own(Users))
        .post("/users/{id}/reset_password", users::reset_password, "password", "Change your own password")
        .get("/user", users::own, "me", "Show your own user and permissions")
        .of("token", "/api/v1/personal-access-tokens", Tokens)
        .get("", tokens::list, "ls", "List the personal access tokens of all users")
        .of("token", "/api/v1/personal-access-tokens", Own(Tokens))
        .post("", tokens::create, "create", "Create a personal access token; it is shown once")
        .delete("/{id}", tokens::delete, "rm", "Revoke a token, and the tokens that were created with it")
        .get(
            "/{id}/dependents",
            tokens::dependents,
            "dependents",
            "List the tokens that are revoked with one",
        )
        .of("token", "/api/v1/user/personal-access-tokens", Own(Tokens))
        .get("", tokens::own, "mine", "List your own tokens")
        .of("console", "/api/v1/sessions", Open)
        .post("", sessions::create, "sign-in", "Sign in to the console")
        .of("session", "/api/v1/sessions", Own(Users))
        .get("", sessions::list, "ls", "List your sessions of the console")
        .delete("/{id}", sessions::delete, "rm", "End a session")
        .of("audit", "/api/v1/audits", Audits)
        .get("", audit::list, "ls", "List audit records of changes and refused requests, the newest first")
        .get("/export", audit::export, "export", "List up to 1000 audit records after an id, oldest first")
}

fn of_signing_in(routes: Routes) -> Routes {
    routes
        .of("role", "/api/v1/roles", Roles)
        .get("", roles::list, "ls", "List roles")
        .post("", roles::create, "create", "Create a role")
        .get("/{id}", roles::get, "get", "Show a role with its permissions")
        .patch("/{id}", roles::change, "set", "Change a role")
        .delete("/{id}", roles::delete, "rm", "Delete a role that no user has")
        .of("oidc-provider", "/api/v1/oidc-providers", Providers)
        .get("", providers::list, "ls", "List the OpenID Connect providers")
        .post("", providers::create, "create", "Add an OpenID Connect provider")
        .get("/{id}", providers::get, "get", "Show a provider with its mappings")
        .patch("/{id}", providers::change, "set", "Change a provider")
        .delete("/{id}", providers::delete, "rm", "Delete a provider with its users and their tokens")
        .of("oidc-provider", "/api/v1/oidc-providers", Write(Providers))
        .get("/{id}/dependents", providers::dependents, "dependents", "List what is deleted with a provider")
        .recorded_by_handler()
        .of("console", "/api/v1/sign-in", Open)
        .get("", single_sign_on::ways, "ways", "Show the names of the providers")
        .post("/begin", single_sign_on::begin, "begin", "Get the URL for a browser's sign-in with a provider")
        .post("/finish", single_sign_on::finish, "finish", "Sign in with a provider's authorization code")
}

fn of_what_goes_on(routes: Routes) -> Routes {
    routes
        .of("live", "/api/v1/images", Write(Jobs))
        .get("", live::image, "image", "Look up an image's layers at its registry")
        .of("live", "/api/v1/live", Peers)
        .get("/overview", live::overview, "overview", "Show each cluster's totals and problems")
        .get("/throughput", live::throughput, "throughput", "Show the last hour's transfer rates")
        .get("/peers", live::peers, "peers", "List peers as of their last heartbeats")
        .of("live", "/api/v1/live", Tasks)
        .get("/peers/{id}/{name}", live::peer, "peer", "Show a peer's tasks and recent container starts")
        .get("/holders", live::holders, "holders", "Show which peers have these layers or files")
        .of("console", "/api/v1/live/events", Own(Users))
        .get("", events::listen, "events", "Stream the data to reload: survey, jobs, audits or everything")
        .of("host", "/api/v1/hosts", Hosts)
        .get("", hosts::list, "ls", "List the hosts that have joined with a token")
        .delete("/{name}", hosts::revoke, "rm", "Revoke a host: all daemons refuse it from now on")
        .of("join-token", "/api/v1/join-tokens", Hosts)
        .get("", hosts::tokens, "ls", "List the tokens with which hosts can still join")
        .post("", hosts::create_token, "create", "Create a token for hosts to join with; it is shown once")
        .delete("/{id}", hosts::delete_token, "rm", "Revoke a join token; hosts that have joined stay")
        .of("support", "/api/v1/support", Support)
        .get("/settings", support::settings, "settings", "Show the manager's version, database and settings")
        .get("/bundle", support::bundle, "bundle", "Show the state of all clusters, without secrets")
}

/// Where Harbor's Dragonfly driver, and other programs, look for it.
fn for_programs(routes: Routes) -> Routes {
    routes
        .of("manager", "", Open)
        .get("/healthy", healthy, "healthy", "Answer 200")
        .get("/api/v1/openapi.json", described, "openapi", "Show this document")
        .of("oapi", "/oapi/v1/clusters", Clusters)
        .get("", clusters::list, "clusters", "List clusters")
        .get("/{id}", clusters::get, "cluster", "Show a cluster")
        .of("oapi", "/oapi/v1/jobs", Jobs)
        .get("", jobs::list, "jobs", "List jobs, the newest first")
        .post("", jobs::create, "preheat", "Start a preheat, as Harbor does since 2.12")
        .get("/{id}", jobs::get, "job", "Show a job")
        .of("harbor", "/_ping", Open)
        .get("", healthy, "ping", "Return 200, as a health check for Harbor before 2.12")
        .of("harbor", "/preheats", Jobs)
        .post("", preheats::create, "preheat", "Start a preheat, as Harbor does before 2.12")
        .get("/{id}", preheats::get, "job", "Show a preheat to Harbor before 2.12")
}

fn for_browsers(routes: Routes) -> Routes {
    routes
        .page("/", || async { Redirect::temporary("/console/") })
        .page("/console", console::page)
        .page("/console/", console::page)
        .page("/console/{*page}", console::page)
        .page("/console/assets/{id}", console::asset)
}

async fn healthy() -> &'static str {
    "ok\n"
}

async fn described() -> Json<&'static Value> {
    Json(openapi())
}

#[cfg(test)]
mod tests;
