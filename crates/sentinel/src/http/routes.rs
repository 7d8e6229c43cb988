//! The HTTP routes.

use slotward_http::{Access, Request, Response, ResponseFuture, Route, Status};

use super::{Http, metrics, scrape};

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
    Route { path: "/health/ready", access: Access::Public, handler: ready },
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

/// Ready if the group has a leader and a quorum, so that it can fail nodes over.
fn ready<'a>(http: &'a Http, _: &'a Request) -> ResponseFuture<'a> {
    Box::pin(async {
        match http.server.control.view().await.map(|view| view.has_quorum()) {
            Some(true) => Response::text(Status::OK, "ready"),
            Some(false) => {
                Response::text(Status::SERVICE_UNAVAILABLE, "the sentinels have no leader")
            }
            None => Response::text(Status::SERVICE_UNAVAILABLE, "this sentinel is stopping"),
        }
    })
}
