//! The HTTP route table.

use slotward_http::{Access, Request, Response, ResponseFuture, Route};

use super::{Http, health};

/// All routes. Add new endpoints here.
pub(super) const ROUTES: &[Route<Http>] = &[
    Route { path: "/metrics", access: Access::Reader, handler: metrics },
    Route {
        path: "/console",
        access: Access::Console,
        handler: |_, _| Box::pin(async { Response::redirect("console/") }),
    },
    Route {
        path: "/console/*",
        access: Access::Console,
        handler: |http, request| http.console.handle(request),
    },
    Route {
        path: "/health",
        access: Access::Public,
        handler: |http, _| health_response(http, health::CheckResult::pass("alive")),
    },
    Route { path: "/health/ready", access: Access::Public, handler: ready },
    Route {
        path: "/health/master",
        access: Access::Public,
        handler: |http, _| health_response(http, health::sample(&http.node).master()),
    },
    Route {
        path: "/health/replica",
        access: Access::Public,
        handler: |http, request| {
            health_response(http, health::sample(&http.node).replica(request.query_param("lag")))
        },
    },
];

fn ready<'a>(http: &'a Http, request: &'a Request) -> ResponseFuture<'a> {
    let mut result = health::ready(&http.node);
    let needs_redundancy = request.query_param("redundant").is_some();
    if result.status.is_success()
        && let Err(reason) = http.startup.check(&http.node, needs_redundancy)
    {
        result = health::CheckResult::fail(reason);
    }
    health_response(http, result)
}

fn health_response<'a>(http: &Http, result: health::CheckResult) -> ResponseFuture<'a> {
    let result = result.fail_if_stuck(&http.node);
    Box::pin(async move { Response::text(result.status, &result.reason) })
}

fn metrics<'a>(http: &'a Http, _: &'a Request) -> ResponseFuture<'a> {
    Box::pin(http.metrics.respond(&http.node))
}
