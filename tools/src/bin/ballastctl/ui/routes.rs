//! Turns a request into a page, with the headers that every answer has.

use std::rc::Rc;

use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue, LOCATION, SET_COOKIE};
use hyper::{Method, Request, Response, StatusCode};

use super::access::Entry;
use super::limits::{FORM_BYTES_MAX, HEAD_WAIT_MAX};
use super::query::Query;
use super::views::{self, View, action};
use super::{Site, say};

const HTML: &str = "text/html; charset=utf-8";
const TEXT: &str = "text/plain; charset=utf-8";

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

pub(super) async fn answer(site: &Rc<Site>, request: Request<Incoming>) -> Response<String> {
    let query = Query::parse(request.uri().query().unwrap_or_default().as_bytes());
    let mut response = match (site.access.check(&request), request.method()) {
        (Err(denial), _) => plain(StatusCode::FORBIDDEN, TEXT, format!("{denial}\n")),
        (Ok(Entry::First(cookie)), _) => {
            say(&format!("The link was used. For another browser:\n\n  {}\n", site.access.link()));
            let mut response = go_to("overview");
            response.headers_mut().insert(SET_COOKIE, header(&cookie));
            response
        }
        (Ok(Entry::Known(page)), &Method::GET) => get(site, page, &query).await,
        (Ok(Entry::Known("action")), &Method::POST) => post(site, request.into_body()).await,
        (Ok(_), _) => plain(StatusCode::METHOD_NOT_ALLOWED, TEXT, "Use GET.\n".to_owned()),
    };
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

async fn get(site: &Site, page: &str, query: &Query) -> Response<String> {
    if let Some((_, kind, text)) = ASSETS.iter().find(|(name, ..)| *name == page) {
        return plain(StatusCode::OK, kind, (*text).to_owned());
    }
    if page.is_empty() {
        return go_to("overview");
    }
    let looked = site.watch.look().await;
    let view = match (page, &looked) {
        // What an action has come to is no less true while no node answers.
        ("run", _) => action::run(site.runs.get(query.get("id")).as_deref()),
        (_, Err(silence)) => views::silence(silence),
        ("overview", Ok(seen)) => views::overview::view(seen),
        ("nodes", Ok(seen)) => views::nodes::view(seen),
        ("volumes", Ok(seen)) => views::volumes::view(seen, query),
        ("volume", Ok(seen)) => views::volume::view(site, seen, query.get("id")).await,
        ("backups", Ok(seen)) => views::backups::view(seen),
        ("repository", Ok(seen)) => views::backups::repository(site, seen, query).await,
        ("action", Ok(seen)) => action::view(site, seen, query).await,
        _ => View::missing("There is no such page."),
    };
    plain(view.status, HTML, views::frame(page, &view, looked.as_deref().ok()).into_string())
}

async fn post(site: &Rc<Site>, body: Incoming) -> Response<String> {
    let read = tokio::time::timeout(HEAD_WAIT_MAX, Limited::new(body, FORM_BYTES_MAX).collect());
    let Ok(Ok(form)) = read.await else {
        let text = format!("A form may have {FORM_BYTES_MAX} bytes, and must come at once.\n");
        return plain(StatusCode::PAYLOAD_TOO_LARGE, TEXT, text);
    };
    let (form, looked) = (Query::parse(&form.to_bytes()), site.watch.look().await);
    let view = match &looked {
        Ok(seen) => match action::confirm(site, seen, &form).await {
            Ok(link) => return go_to(&link),
            Err(view) => view,
        },
        Err(_) => View::refusal(
            "The cluster does not answer, so nothing was done. Go back, and try again.",
        ),
    };
    plain(view.status, HTML, views::frame("action", &view, looked.as_deref().ok()).into_string())
}

fn header(text: &str) -> HeaderValue {
    HeaderValue::from_str(text).expect("links are encoded, and the rest is ours")
}

fn plain(status: StatusCode, kind: &'static str, body: String) -> Response<String> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

fn go_to(link: &str) -> Response<String> {
    let mut response = plain(StatusCode::SEE_OTHER, TEXT, String::new());
    response.headers_mut().insert(LOCATION, header(link));
    response
}
