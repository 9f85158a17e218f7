//! What people, the CLI and Harbor see of the manager: JSON over HTTP.
//!
//! The shapes are those of Dragonfly's Open API where it has them, so that its clients work: whole numbers as ids, times
//! in RFC 3339, lists as bare arrays with `page`, `per_page` and a `Link` header. Nothing is answered to anybody unless
//! [`routes`] says who may ask.

mod access;
mod applications;
mod audit;
mod body;
mod clusters;
mod console;
mod credentials;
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
#[cfg(feature = "fuzzing")]
pub(crate) use jobs::exercise as exercise_job;
use routes::Routes;
pub(crate) use serve::{Door, Limits, serve};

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
        .get("/api/v1/clusters", Read(Clusters), clusters::list)
        .named("cluster.ls", "List clusters")
        .post("/api/v1/clusters", Write(Clusters), clusters::create)
        .named("cluster.create", "Create a cluster")
        .get("/api/v1/clusters/{id}", Read(Clusters), clusters::get)
        .named("cluster.get", "Show a cluster")
        .patch("/api/v1/clusters/{id}", Write(Clusters), clusters::change)
        .named("cluster.set", "Change a cluster; its daemons apply the change without a restart")
        .delete("/api/v1/clusters/{id}", Write(Clusters), clusters::delete)
        .named("cluster.rm", "Delete a cluster that has no scheduler and no seed peer")
        .get("/api/v1/cluster-keys", Read(Clusters), clusters::keys)
        .named("cluster.keys", "List the keys that can be set for a cluster's daemons")
        .get("/api/v1/cluster-scores", Read(Clusters), clusters::explain)
        .named("cluster.explain", "Show which cluster a node is sent to, and why")
        .get("/api/v1/applications", Read(Clusters), applications::list)
        .named("application.ls", "List the applications of all clusters")
        .post("/api/v1/applications", Write(Clusters), applications::create)
        .named("application.create", "Give an application a priority and limits in a cluster")
        .get("/api/v1/applications/{name}", Read(Clusters), applications::get)
        .named("application.get", "Show an application")
        .patch("/api/v1/applications/{name}", Write(Clusters), applications::change)
        .named("application.set", "Change an application; peers apply the change without a restart")
        .delete("/api/v1/applications/{name}", Write(Clusters), applications::delete)
        .named("application.rm", "Delete an application; its programs continue without limits")
        .get("/api/v1/schedulers", Read(Schedulers), members::schedulers)
        .named("scheduler.ls", "List the connected schedulers")
        .get("/api/v1/seed-peers", Read(SeedPeers), members::seed_peers)
        .named("seed-peer.ls", "List the connected seeds")
        .get("/api/v1/peers", Read(Peers), members::peers)
        .named("peer.ls", "List the connected nodes and seeds")
        .get("/api/v1/peers/offline", Read(Peers), offline::list)
        .named("peer.offline", "List the nodes and seeds that are offline, and since when")
        .delete("/api/v1/peers/offline/{name}", Write(Hosts), offline::forget)
        .named("peer.forget", "Forget an offline node or seed that was removed on purpose")
        .get("/api/v1/registry-credentials", Read(Credentials), credentials::list)
        .named("registry-credential.ls", "List the registries for which preheats have a login")
        .post("/api/v1/registry-credentials", Write(Credentials), credentials::keep)
        .named("registry-credential.create", "Store a registry login for preheats, replacing any earlier one")
        .delete("/api/v1/registry-credentials/{id}", Write(Credentials), credentials::delete)
        .named("registry-credential.rm", "Delete a stored registry login")
}

fn of_jobs(routes: Routes) -> Routes {
    routes
        .get("/api/v1/jobs", Read(Jobs), jobs::list)
        .named("job.ls", "List jobs, the newest first")
        .post("/api/v1/jobs", Write(Jobs), jobs::create)
        .named("job.create", "Start a preheat, or a removal")
        .get("/api/v1/jobs/{id}", Read(Jobs), jobs::get)
        .named("job.get", "Show a job with its progress")
        .delete("/api/v1/jobs/{id}", Write(Jobs), jobs::end)
        .named("job.cancel", "Cancel a job; peers keep what they have downloaded")
        .post("/api/v1/jobs/{id}/retry", Write(Jobs), jobs::retry)
        .named("job.retry", "Start a job for the peers that this failed job did not finish or reach")
        .get("/api/v1/preheated", Read(Jobs), preheated::list)
        .named("job.stat", "List what was preheated, and which peers have it now")
        .get("/api/v1/preheat-settings", Read(Jobs), preview::settings)
        .named("preheat.settings", "Show the settings that a client needs to preheat files")
        .post("/api/v1/preheat-nodes", Read(Jobs), preview::nodes)
        .named("preheat.nodes", "List the nodes that preheats for these workloads would be for")
        .get("/api/v1/schedules", Read(Jobs), schedules::list)
        .named("schedule.ls", "List schedules")
        .post("/api/v1/schedules", Write(Jobs), schedules::create)
        .named("schedule.create", "Preheat an image on a cron schedule")
        .get("/api/v1/schedules/{id}", Read(Jobs), schedules::get)
        .named("schedule.get", "Show a schedule")
        .patch("/api/v1/schedules/{id}", Write(Jobs), schedules::change)
        .named("schedule.set", "Pause a schedule, or change its times")
        .delete("/api/v1/schedules/{id}", Write(Jobs), schedules::delete)
        .named("schedule.rm", "Delete a schedule")
        .post("/oapi/v1/pushes", Write(Jobs), pushes::notified)
        .recorded_by_handler()
        .named("oapi.pushed", "Preheat what was pushed: the webhook of Harbor and of Distribution")
}

fn of_people(routes: Routes) -> Routes {
    routes
        .get("/api/v1/users", Read(Users), users::list)
        .named("user.ls", "List users")
        .post("/api/v1/users", Write(Users), users::create)
        .named("user.create", "Create a user")
        .get("/api/v1/users/{id}", Read(Users), users::get)
        .named("user.get", "Show a user")
        .patch("/api/v1/users/{id}", Write(Users), users::change)
        .named("user.set", "Change a user")
        .delete("/api/v1/users/{id}", Write(Users), users::delete)
        .named("user.rm", "Delete a user with its tokens and sessions")
        .get("/api/v1/users/{id}/sessions", Read(Users), sessions::of_user)
        .named("user.sessions", "List a user's sessions of the console")
        .post("/api/v1/users/{id}/reset_password", Own(Users), users::reset_password)
        .named("user.password", "Change your own password")
        .get("/api/v1/user", Own(Users), users::own)
        .named("user.me", "Show your own user and permissions")
        .get("/api/v1/personal-access-tokens", Read(Tokens), tokens::list)
        .named("token.ls", "List the personal access tokens of all users")
        .post("/api/v1/personal-access-tokens", Own(Tokens), tokens::create)
        .named("token.create", "Create a personal access token; it is shown once")
        .delete("/api/v1/personal-access-tokens/{id}", Own(Tokens), tokens::delete)
        .named("token.rm", "Revoke a token, and the tokens that were created with it")
        .get("/api/v1/user/personal-access-tokens", Own(Tokens), tokens::own)
        .named("token.mine", "List your own tokens")
        .post("/api/v1/sessions", Open, sessions::create)
        .named("console.sign-in", "Sign in to the console")
        .get("/api/v1/sessions", Own(Users), sessions::list)
        .named("session.ls", "List your sessions of the console")
        .delete("/api/v1/sessions/{id}", Own(Users), sessions::delete)
        .named("session.rm", "End a session")
        .get("/api/v1/audits", Read(Audits), audit::list)
        .named("audit.ls", "List audit records of changes and refused requests, the newest first")
        .get("/api/v1/audits/export", Read(Audits), audit::export)
        .named("audit.export", "List up to 1000 audit records after an id, the oldest first")
}

fn of_signing_in(routes: Routes) -> Routes {
    routes
        .get("/api/v1/roles", Read(Roles), roles::list)
        .named("role.ls", "List roles")
        .post("/api/v1/roles", Write(Roles), roles::create)
        .named("role.create", "Create a role")
        .get("/api/v1/roles/{id}", Read(Roles), roles::get)
        .named("role.get", "Show a role with its permissions")
        .patch("/api/v1/roles/{id}", Write(Roles), roles::change)
        .named("role.set", "Change a role")
        .delete("/api/v1/roles/{id}", Write(Roles), roles::delete)
        .named("role.rm", "Delete a role that no user has")
        .get("/api/v1/oidc-providers", Read(Providers), providers::list)
        .named("oidc-provider.ls", "List the OpenID Connect providers")
        .post("/api/v1/oidc-providers", Write(Providers), providers::create)
        .named("oidc-provider.create", "Add an OpenID Connect provider")
        .get("/api/v1/oidc-providers/{id}", Read(Providers), providers::get)
        .named("oidc-provider.get", "Show a provider with its mappings")
        .patch("/api/v1/oidc-providers/{id}", Write(Providers), providers::change)
        .named("oidc-provider.set", "Change a provider")
        .delete("/api/v1/oidc-providers/{id}", Write(Providers), providers::delete)
        .named("oidc-provider.rm", "Delete a provider with its users and their tokens")
        .get("/api/v1/sign-in", Open, single_sign_on::ways)
        .named("console.ways", "Show the names of the providers")
        .post("/api/v1/sign-in/begin", Open, single_sign_on::begin)
        .named("console.begin", "Get the URL at which a browser signs in with a provider")
        .post("/api/v1/sign-in/finish", Open, single_sign_on::finish)
        .named("console.finish", "Sign in to the console with a provider's authorization code")
}

fn of_what_goes_on(routes: Routes) -> Routes {
    routes
        .get("/api/v1/images", Write(Jobs), live::image)
        .named("live.image", "Look up an image's layers at its registry")
        .get("/api/v1/live/overview", Read(Peers), live::overview)
        .named("live.overview", "Show each cluster's totals and problems")
        .get("/api/v1/live/throughput", Read(Peers), live::throughput)
        .named("live.throughput", "Show the last hour's transfer rates")
        .get("/api/v1/live/peers", Read(Peers), live::peers)
        .named("live.peers", "List peers as of their last heartbeats")
        .get("/api/v1/live/peers/{id}/{name}", Read(Tasks), live::peer)
        .named("live.peer", "Show a peer's tasks and recent container starts")
        .get("/api/v1/live/holders", Read(Tasks), live::holders)
        .named("live.holders", "Show which peers have these layers or files")
        .get("/api/v1/live/events", Own(Users), events::listen)
        .named("console.events", "Stream events that name the data to reload: survey, jobs or everything")
        .get("/api/v1/hosts", Read(Hosts), hosts::list)
        .named("host.ls", "List the hosts that have joined with a token")
        .delete("/api/v1/hosts/{name}", Write(Hosts), hosts::revoke)
        .named("host.rm", "Revoke a host: all daemons refuse it from now on")
        .get("/api/v1/join-tokens", Read(Hosts), hosts::tokens)
        .named("join-token.ls", "List the tokens with which hosts can still join")
        .post("/api/v1/join-tokens", Write(Hosts), hosts::create_token)
        .named("join-token.create", "Create a token for hosts to join with; it is shown once")
        .delete("/api/v1/join-tokens/{id}", Write(Hosts), hosts::delete_token)
        .named("join-token.rm", "Revoke a join token; hosts that have joined are not affected")
        .get("/api/v1/support/settings", Read(Support), support::settings)
        .named("support.settings", "Show the manager's version, database and configuration")
        .get("/api/v1/support/bundle", Read(Support), support::bundle)
        .named("support.bundle", "Show the state of all clusters, without secrets")
}

/// Where Harbor's Dragonfly driver, and other programs, look for it.
fn for_programs(routes: Routes) -> Routes {
    routes
        .get("/healthy", Open, healthy)
        .named("manager.healthy", "Answer 200")
        .get("/api/v1/openapi.json", Open, described)
        .named("manager.openapi", "Show this document")
        .get("/oapi/v1/clusters", Read(Clusters), clusters::list)
        .named("oapi.clusters", "List clusters")
        .get("/oapi/v1/clusters/{id}", Read(Clusters), clusters::get)
        .named("oapi.cluster", "Show a cluster")
        .get("/oapi/v1/jobs", Read(Jobs), jobs::list)
        .named("oapi.jobs", "List jobs, the newest first")
        .post("/oapi/v1/jobs", Write(Jobs), jobs::create)
        .named("oapi.preheat", "Start a preheat, as Harbor does since 2.12")
        .get("/oapi/v1/jobs/{id}", Read(Jobs), jobs::get)
        .named("oapi.job", "Show a job")
        .get("/_ping", Open, healthy)
        .named("harbor.ping", "Return 200, as a health check for Harbor before 2.12")
        .post("/preheats", Write(Jobs), preheats::create)
        .named("harbor.preheat", "Start a preheat, as Harbor does before 2.12")
        .get("/preheats/{id}", Read(Jobs), preheats::get)
        .named("harbor.job", "Show a preheat to Harbor before 2.12")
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
