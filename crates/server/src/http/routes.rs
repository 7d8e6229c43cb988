//! The HTTP route table.

use slotward_http::{Access, Answer, Request, Response, Route};

use super::{Http, health};

/// All routes. Add new endpoints here.
pub(super) const ROUTES: &[Route<Http>] = &[
    Route { path: "/metrics", access: Access::Reader, answer: metrics },
    Route {
        path: "/console",
        access: Access::Visitor,
        answer: |_, _| Box::pin(async { Response::redirect("console/") }),
    },
    Route {
        path: "/console/*",
        access: Access::Visitor,
        answer: |http, request| Box::pin(http.console.answer(request)),
    },
    Route {
        path: "/health",
        access: Access::Anybody,
        answer: |http, _| now(http, health::Verdict::well("alive")),
    },
    Route {
        path: "/health/ready",
        access: Access::Anybody,
        answer: |http, _| now(http, health::of(&http.node).ready()),
    },
    Route {
        path: "/health/master",
        access: Access::Anybody,
        answer: |http, _| now(http, health::of(&http.node).master()),
    },
    Route {
        path: "/health/replica",
        access: Access::Anybody,
        answer: |http, request| now(http, health::of(&http.node).replica(request.asked("lag"))),
    },
];

fn now<'a>(http: &Http, verdict: health::Verdict) -> Answer<'a> {
    let verdict = verdict.unless_stuck(&http.node);
    Box::pin(async move { Response::text(verdict.status, &verdict.why) })
}

fn metrics<'a>(http: &'a Http, _: &'a Request) -> Answer<'a> {
    Box::pin(http.metrics.answer(&http.node))
}
