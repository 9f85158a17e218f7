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

impl Routes {
    pub fn get<H, T>(self, path: &'static str, permission: Permission, handler: H) -> Unnamed
    where
        H: Handler<T, App> + Signature<T>,
        T: 'static,
    {
        self.add(Method::GET, path, permission, handler)
    }

    pub fn post<H, T>(self, path: &'static str, permission: Permission, handler: H) -> Unnamed
    where
        H: Handler<T, App> + Signature<T>,
        T: 'static,
    {
        self.add(Method::POST, path, permission, handler)
    }

    pub fn patch<H, T>(self, path: &'static str, permission: Permission, handler: H) -> Unnamed
    where
        H: Handler<T, App> + Signature<T>,
        T: 'static,
    {
        self.add(Method::PATCH, path, permission, handler)
    }

    pub fn delete<H, T>(self, path: &'static str, permission: Permission, handler: H) -> Unnamed
    where
        H: Handler<T, App> + Signature<T>,
        T: 'static,
    {
        self.add(Method::DELETE, path, permission, handler)
    }

    /// For browsers, open to all, and no part of the API.
    pub fn page<H: Handler<T, App>, T: 'static>(mut self, path: &'static str, handler: H) -> Self {
        self.pages.push((path, get(handler)));
        self
    }

    fn add<H, T>(self, method: Method, path: &'static str, permission: Permission, handler: H) -> Unnamed
    where
        H: Handler<T, App> + Signature<T>,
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
        let operations = self
            .operations
            .into_iter()
            .map(|route| (route.path, route.permission, route.recorder, route.handler));
        let pages =
            self.pages.into_iter().map(|(path, handler)| (path, Permission::Open, Recorder::Nobody, handler));
        let router =
            operations.chain(pages).fold(Router::new(), |router, (path, permission, recorder, handler)| {
                let guarded = Guard { app: app.clone(), permission, recorder };
                router.route(path, handler.route_layer(from_fn_with_state(guarded, guard)))
            });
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
