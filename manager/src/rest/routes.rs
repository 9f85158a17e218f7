//! Routes that cannot be without a permission: the only way to add one asks for it.

use axum::Router;
use axum::handler::Handler;
use axum::middleware::{from_fn_with_state, map_response};
use axum::routing::{MethodFilter, MethodRouter, get, on};
use http::Method;

use super::access::{Guard, Recorder, guard};
use super::error::{ApiError, as_problem};
use super::openapi::{Operation, Signature};
use crate::auth::permission::Permission;
use crate::manager::App;

#[derive(Default)]
pub(super) struct Routes {
    operations: Vec<Route>,
    pages: Vec<(&'static str, MethodRouter<App>)>,
}

/// An operation of the API.
pub(super) struct Route {
    /// `noun.verb`: OpenAPI's `operationId`, and the command `d7y noun verb`.
    pub name: &'static str,
    pub summary: &'static str,
    pub method: Method,
    pub path: &'static str,
    pub permission: Permission,
    pub describe: fn(&mut Operation<'_>),
    recorder: Recorder,
    handler: MethodRouter<App>,
}

/// A route that still lacks its name.
pub(super) struct Unnamed(Routes, Route);

/// A handler that describes itself; `T` are its arguments as axum has them.
pub(super) trait Api<T>: Handler<T, App> + Signature<T> {}

impl<T, H: Handler<T, App> + Signature<T>> Api<T> for H {}

impl Routes {
    pub fn get<T: 'static>(self, path: &'static str, needs: Permission, handler: impl Api<T>) -> Unnamed {
        self.add(Method::GET, path, needs, handler)
    }

    pub fn post<T: 'static>(self, path: &'static str, needs: Permission, handler: impl Api<T>) -> Unnamed {
        self.add(Method::POST, path, needs, handler)
    }

    pub fn patch<T: 'static>(self, path: &'static str, needs: Permission, handler: impl Api<T>) -> Unnamed {
        self.add(Method::PATCH, path, needs, handler)
    }

    pub fn delete<T: 'static>(self, path: &'static str, needs: Permission, handler: impl Api<T>) -> Unnamed {
        self.add(Method::DELETE, path, needs, handler)
    }

    /// For browsers, open to all, and no part of the API.
    pub fn page<H: Handler<T, App>, T: 'static>(mut self, path: &'static str, handler: H) -> Self {
        self.pages.push((path, get(handler)));
        self
    }

    fn add<H, T>(self, method: Method, path: &'static str, permission: Permission, handler: H) -> Unnamed
    where
        H: Api<T>,
        T: 'static,
    {
        let filter = MethodFilter::try_from(method.clone()).expect("the methods above are HTTP's own");
        let (describe, handler) = (H::describe, on(filter, handler));
        let only_reads = method.is_safe() && !matches!(permission, Permission::Write(_));
        let recorder = if only_reads { Recorder::Nobody } else { Recorder::Guard };
        Unnamed(self, Route { name: "", summary: "", method, path, permission, describe, recorder, handler })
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
            router = router.route(route.path, guarded(route.handler, route.permission, route.recorder));
        }
        for (path, handler) in self.pages {
            router = router.route(path, guarded(handler, Permission::Open, Recorder::Nobody));
        }
        let router = router.fallback(|| async { ApiError::not_found("there is no such path") });
        router.layer(map_response(as_problem)).with_state(app)
    }

    #[cfg(test)]
    pub fn table(&self) -> Vec<(Method, &'static str, Permission)> {
        let operations =
            self.operations.iter().map(|route| (route.method.clone(), route.path, route.permission));
        operations.chain(self.pages.iter().map(|(path, _)| (Method::GET, *path, Permission::Open))).collect()
    }
}

impl Unnamed {
    /// The handler is given the `PendingRecord`, and uses it when it changes something. Refusals at the door have theirs as ever.
    pub fn recorded_by_handler(self) -> Self {
        Self(self.0, Route { recorder: Recorder::Handler, ..self.1 })
    }

    pub fn named(self, name: &'static str, summary: &'static str) -> Routes {
        let Self(mut routes, route) = self;
        routes.operations.push(Route { name, summary, ..route });
        routes
    }
}
