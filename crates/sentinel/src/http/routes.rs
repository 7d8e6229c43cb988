//! The HTTP routes.

use slotward_http::{Access, Request, Response, ResponseFuture, Route, Status};

use super::{Http, metrics, readiness, scrape};

/// The route table. Add new endpoints here.
pub(super) const ROUTES: &[Route<Http>] = &[
    Route {
        path: "/metrics",
        access: Access::Reader,
        handler: |http, _| Box::pin(metrics::handle(http)),
    },
    Route {
        path: "/scrape",
        access: Access::Reader,
        handler: |http, request| Box::pin(scrape::handle(http, request)),
    },
    Route {
        path: "/discover-cluster-nodes",
        access: Access::Reader,
        handler: |http, _| Box::pin(scrape::discover(http)),
    },
    Route {
        path: "/console",
        access: Access::Console,
        handler: |_, _| Box::pin(async { Response::redirect("console/") }),
    },
    Route {
        path: "/console/*",
        access: Access::Console,
        handler: |http, request| Box::pin(console(http, request)),
    },
    Route { path: "/health", access: Access::Public, handler: alive },
    Route {
        path: "/health/ready",
        access: Access::Public,
        handler: |http, request| Box::pin(readiness::handle(http, request)),
    },
];

/// The console queries nodes with the user's credentials. The sentinel supplies their addresses.
async fn console(http: &Http, request: &Request) -> Response {
    if let Some(view) = http.server.control.view().await {
        http.console.set_seeds(scrape::addresses(http, &view));
    }
    http.console.handle(request).await
}

fn alive<'a>(_: &'a Http, _: &'a Request) -> ResponseFuture<'a> {
    Box::pin(async { Response::text(Status::OK, "alive") })
}
