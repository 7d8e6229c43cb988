//! The HTTP routes.

use slotward_http::{Access, Answer, Request, Response, Route, Status};

use super::{Http, metrics, scrape};

/// The route table. Add new endpoints here.
pub(super) const ROUTES: &[Route<Http>] = &[
    Route {
        path: "/metrics",
        access: Access::Reader,
        answer: |http, _| Box::pin(metrics::answer(http)),
    },
    Route {
        path: "/scrape",
        access: Access::Reader,
        answer: |http, request| Box::pin(scrape::answer(http, request)),
    },
    Route {
        path: "/discover-cluster-nodes",
        access: Access::Reader,
        answer: |http, _| Box::pin(scrape::discover(http)),
    },
    Route {
        path: "/console",
        access: Access::Visitor,
        answer: |_, _| Box::pin(async { Response::redirect("console/") }),
    },
    Route {
        path: "/console/*",
        access: Access::Visitor,
        answer: |http, request| Box::pin(console(http, request)),
    },
    Route { path: "/health", access: Access::Anybody, answer: alive },
    Route { path: "/health/ready", access: Access::Anybody, answer: ready },
];

/// The console queries nodes with the user's credentials. The sentinel supplies their addresses.
async fn console(http: &Http, request: &Request) -> Response {
    if let Some(view) = http.server.control.view().await {
        http.console.look_at(scrape::addresses(http, &view));
    }
    http.console.answer(request).await
}

fn alive<'a>(_: &'a Http, _: &'a Request) -> Answer<'a> {
    Box::pin(async { Response::text(Status::OK, "alive") })
}

/// Ready if the group has a leader and a quorum, so that it can fail nodes over.
fn ready<'a>(http: &'a Http, _: &'a Request) -> Answer<'a> {
    Box::pin(async {
        match http.server.control.view().await.map(|view| view.can_decide()) {
            Some(true) => Response::text(Status::OK, "ready"),
            Some(false) => {
                Response::text(Status::SERVICE_UNAVAILABLE, "the sentinels have no leader")
            }
            None => Response::text(Status::SERVICE_UNAVAILABLE, "this sentinel is stopping"),
        }
    })
}
