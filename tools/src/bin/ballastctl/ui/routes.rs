//! The web UI's routes, behind the access check and with the headers that every answer has.

use std::future::poll_fn;
use std::rc::Rc;

use axum::extract::{DefaultBodyLimit, FromRequest, Request, State};
use axum::http::header::{CONTENT_TYPE, SET_COOKIE};
use axum::http::{HeaderValue, StatusCode, Uri};
use axum::middleware::{self, Next};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::{MethodRouter, get};
use axum::{Form, Router};
use send_wrapper::SendWrapper;

use super::access::Entry;
use super::limits::{FORM_BYTES_MAX, HEAD_WAIT_MAX};
use super::query::Query;
use super::views::{self, View, action, backups, nodes, overview, volume, volumes};
use super::watch::Seen;
use super::{Site, say};

const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
         connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'",
    ),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
];

const ASSETS: [(&str, &str, &str); 3] = [
    ("page.css", "text/css; charset=utf-8", include_str!("assets/page.css")),
    ("page.js", "text/javascript; charset=utf-8", include_str!("assets/page.js")),
    ("icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
];

/// axum asks for `Send`, although the web UI runs on one thread. The wrapper checks that it does.
type Shared = SendWrapper<Rc<Site>>;

/// The same for a handler's future.
fn on_this_thread<T>(future: impl Future<Output = T>) -> impl Future<Output = T> + Send {
    let mut future = SendWrapper::new(Box::pin(future));
    poll_fn(move |context| future.as_mut().poll(context))
}

pub(super) fn router(site: &Rc<Site>) -> Router {
    let pages = [
        ("", get(async || Redirect::to("overview"))),
        ("overview", page(async |_, seen, _| overview::view(seen))),
        ("nodes", page(async |_, seen, _| nodes::view(seen))),
        ("volumes", page(async |_, seen, query| volumes::view(seen, query))),
        ("volume", page(async |site, seen, query| volume::view(site, seen, query.get("id")).await)),
        ("backups", page(async |_, seen, _| backups::view(seen))),
        ("repository", page(backups::repository)),
        ("action", page(action::view).post(|site, form| on_this_thread(confirm(site, form)))),
        ("run", get(|site, uri| on_this_thread(outcome(site, uri)))),
    ];
    let assets = ASSETS.map(|(name, kind, text)| (name, get(([(CONTENT_TYPE, kind)], text))));
    let mut routes = Router::new();
    for (name, route) in pages.into_iter().chain(assets) {
        routes = routes.route(&format!("{}{name}", site.access.root), route);
    }
    let site = SendWrapper::new(site.clone());
    let use_get = async || (StatusCode::METHOD_NOT_ALLOWED, "Use GET.\n");
    let routes = routes
        .method_not_allowed_fallback(use_get)
        .fallback(page(async |_, _, _| View::missing("There is no such page.")).fallback(use_get))
        .layer(DefaultBodyLimit::max(FORM_BYTES_MAX))
        .with_state(site.clone());
    // The check comes before the routing, so that a stranger learns nothing about the paths.
    Router::new().fallback_service(routes).layer(middleware::from_fn_with_state(site, guard))
}

async fn guard(State(site): State<Shared>, request: Request, next: Next) -> Response {
    let entry = site.access.check(&request);
    let mut response = match entry {
        Err(denial) => (StatusCode::FORBIDDEN, format!("{denial}\n")).into_response(),
        Ok(Entry::First(cookie)) => {
            say(&format!("The link was used. For another browser:\n\n  {}\n", site.access.link()));
            ([(SET_COOKIE, cookie)], Redirect::to("overview")).into_response()
        }
        Ok(Entry::Known) => next.run(request).await,
    };
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// The route of a view of the cluster. While no node answers, the page says only that.
fn page(
    view: impl AsyncFn(&Site, &Seen, &Query) -> View + Copy + Send + Sync + 'static,
) -> MethodRouter<Shared> {
    get(move |State(site): State<Shared>, uri: Uri| {
        on_this_thread(async move {
            let looked = site.watch.look().await;
            let view = match &looked {
                Ok(seen) => view(&site, seen, &Query::of(&uri)).await,
                Err(silence) => views::silence(silence),
            };
            let name = uri.path().strip_prefix(&site.access.root).unwrap_or_default();
            framed(name, &view, looked.as_deref().ok())
        })
    })
}

/// The outcome of an action is also shown while no node answers.
async fn outcome(State(site): State<Shared>, uri: Uri) -> Response {
    let looked = site.watch.look().await;
    let view = action::run(site.runs.get(Query::of(&uri).get("id")).as_deref());
    framed("run", &view, looked.as_deref().ok())
}

async fn confirm(State(site): State<Shared>, mut request: Request) -> Response {
    // The body is read as a form, whatever type the request declares.
    let form_type = HeaderValue::from_static("application/x-www-form-urlencoded");
    request.headers_mut().insert(CONTENT_TYPE, form_type);
    let read = tokio::time::timeout(HEAD_WAIT_MAX, Form::<Query>::from_request(request, &()));
    let refuse = |text: String| (StatusCode::PAYLOAD_TOO_LARGE, text).into_response();
    let form = match read.await {
        Ok(Ok(Form(form))) => form,
        Ok(Err(_)) => return refuse(format!("A form must have at most {FORM_BYTES_MAX} bytes.\n")),
        Err(_) => return refuse("The form did not arrive in time. Send it again.\n".to_owned()),
    };
    let looked = site.watch.look().await;
    let view = match &looked {
        Ok(seen) => match action::confirm(&site, seen, &form).await {
            Ok(link) => return Redirect::to(&link).into_response(),
            Err(view) => view,
        },
        Err(_) => View::refusal(
            "The cluster does not answer, so nothing was done. Go back, and try again.",
        ),
    };
    framed("action", &view, looked.as_deref().ok())
}

fn framed(page: &str, view: &View, seen: Option<&Seen>) -> Response {
    (view.status, Html(views::frame(page, view, seen).into_string())).into_response()
}
