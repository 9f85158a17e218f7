//! The routes of the API. Each belongs to a group, which gives it its noun, the beginning of its path and its permission.

use axum::Router;
use axum::handler::Handler;
use axum::middleware::{from_fn_with_state, map_response};
use axum::routing::{MethodFilter, MethodRouter, get, on};
use http::Method;

use super::access::{Guard, Recorder, guard};
use super::error::{ApiError, as_problem};
use super::openapi::{Operation, Signature};
use super::parameters;
use crate::auth::permission::{Permission, Resource};
use crate::manager::App;

#[derive(Default)]
pub(super) struct Routes {
    operations: Vec<Route>,
    pages: Vec<(&'static str, MethodRouter<App>)>,
    group: Option<(Text, Text, Needs)>,
}

/// The permissions for GET, and for the other methods. A [`Resource`] stands for reading and writing it.
#[derive(Clone, Copy)]
pub(super) struct Needs(Permission, Permission);

type Text = &'static str;

/// An operation of the API.
pub(super) struct Route {
    /// `noun.verb`: OpenAPI's `operationId`, and the command `d7y noun verb`.
    pub name: String,
    pub summary: &'static str,
    pub method: Method,
    pub path: String,
    pub permission: Permission,
    pub describe: fn(&mut Operation<'_>),
    recorder: Recorder,
    handler: MethodRouter<App>,
}

/// A handler that describes itself; `T` are its arguments as axum has them.
pub(super) trait Api<T>: Handler<T, App> + Signature<T> {}

impl<T, H: Handler<T, App> + Signature<T>> Api<T> for H {}

impl Routes {
    /// Begins a group. The paths of its routes continue `path`.
    pub fn of(self, noun: Text, path: Text, needs: impl Into<Needs>) -> Self {
        Self { group: Some((noun, path, needs.into())), ..self }
    }

    pub fn get<T: 'static>(self, path: Text, handler: impl Api<T>, verb: Text, summary: Text) -> Self {
        self.add(Method::GET, path, handler, [verb, summary])
    }

    pub fn post<T: 'static>(self, path: Text, handler: impl Api<T>, verb: Text, summary: Text) -> Self {
        self.add(Method::POST, path, handler, [verb, summary])
    }

    pub fn patch<T: 'static>(self, path: Text, handler: impl Api<T>, verb: Text, summary: Text) -> Self {
        self.add(Method::PATCH, path, handler, [verb, summary])
    }

    pub fn delete<T: 'static>(self, path: Text, handler: impl Api<T>, verb: Text, summary: Text) -> Self {
        self.add(Method::DELETE, path, handler, [verb, summary])
    }

    /// The last route's handler gets the `PendingRecord`, and uses it when it changes something. Refusals are still recorded.
    pub fn recorded_by_handler(mut self) -> Self {
        self.operations.last_mut().expect("it follows a route").recorder = Recorder::Handler;
        self
    }

    /// For browsers, open to all, and no part of the API.
    pub fn page<H: Handler<T, App>, T: 'static>(mut self, path: &'static str, handler: H) -> Self {
        self.pages.push((path, get(handler)));
        self
    }

    fn add<H: Api<T>, T: 'static>(
        mut self,
        method: Method,
        path: Text,
        handler: H,
        words: [Text; 2],
    ) -> Self {
        let ((noun, base, needs), [verb, summary]) = (self.group.expect("`of` comes first"), words);
        let (name, path) = (format!("{noun}.{verb}"), format!("{base}{path}"));
        let permission = if method.is_safe() { needs.0 } else { needs.1 };
        let filter = MethodFilter::try_from(method.clone()).expect("the methods above are HTTP's own");
        let (describe, handler) = (H::describe, on(filter, handler));
        let only_reads = method.is_safe() && !matches!(permission, Permission::Write(_));
        let recorder = if only_reads { Recorder::Nobody } else { Recorder::Guard };
        self.operations.push(Route { name, summary, method, path, permission, describe, recorder, handler });
        self
    }

    pub fn operations(&self) -> &[Route] {
        &self.operations
    }

    pub fn into_router(self, app: App) -> Router {
        let guarded = |handler: MethodRouter<App>, permission, recorder| {
            handler.route_layer(from_fn_with_state(Guard { app: app.clone(), permission, recorder }, guard))
        };
        let mut router = Router::new();
        for route in self.operations {
            let check = from_fn_with_state((route.path.clone(), route.method), parameters::check);
            let handler = guarded(route.handler.route_layer(check), route.permission, route.recorder);
            router = router.route(&route.path, handler);
        }
        for (path, handler) in self.pages {
            router = router.route(path, guarded(handler, Permission::Open, Recorder::Nobody));
        }
        let router = router.fallback(|| async { ApiError::not_found("there is no such path") });
        router.layer(map_response(as_problem)).with_state(app)
    }
}

impl From<Resource> for Needs {
    fn from(resource: Resource) -> Self {
        Self(Permission::Read(resource), Permission::Write(resource))
    }
}

impl From<Permission> for Needs {
    fn from(permission: Permission) -> Self {
        Self(permission, permission)
    }
}

#[cfg(test)]
mod testing {
    use super::*;

    impl Routes {
        pub fn table(&self) -> Vec<(Method, &str, Permission)> {
            let operations = self.operations.iter().map(|it| (it.method.clone(), &*it.path, it.permission));
            operations
                .chain(self.pages.iter().map(|(path, _)| (Method::GET, *path, Permission::Open)))
                .collect()
        }
    }
}
