//! `d7y get -r` reads every page of a directory's listing, or fails.

use super::scripted::{Message, Scripted};
use super::site::Site;

#[tokio::test(flavor = "multi_thread")]
async fn all_pages_of_a_listing_are_read() {
    let origin = Scripted::start(|request| {
        let (path, query) = request.target().split_once('?').unwrap_or((request.path(), "page=0"));
        let page: usize = query.strip_prefix("page=").map_or(0, |page| page.parse().unwrap());
        let files = (page * 3..page * 3 + 3).filter(|_| [0, 1, 3].contains(&page));
        let files: String = files.map(|number| format!("<a href='part-{number}'>")).collect();
        match (path, query) {
            ("/broken/", "page=1") => Message::new("404", ""),
            ("/json/", "page=1") => Message::new("200\nContent-Type: application/json", "{}"),
            ("/login/", "page=1") => Message::new("200\nContent-Type: text/html", "<input type=password>"),
            ("/numbered/", _) => {
                Message::new("200\nContent-Type: text/html", "<a href=a><a href=index2.html>")
            }
            ("/numbered/index2.html", _) => {
                Message::new("200\nContent-Type: text/html", "<a href=b><a href='index.html?page=3'>")
            }
            ("/numbered/index.html", "page=3") => Message::new("200\nContent-Type: text/html", "<a href=c>"),
            (_, "zip") => Message::new("200\nContent-Type: application/zip", "<a href='no-file'>"),
            ("/paths/", _) => {
                Message::new("200\nContent-Type: text/html", "<a href=a><link href=page/2/ rel=next>")
            }
            ("/paths/page/2/", _) => {
                Message::new("200\nContent-Type: application/xhtml+xml", "<a href=../../b>")
            }
            // The link to the next page never ends.
            ("/whole/" | "/broken/" | "/json/" | "/login/", _) => {
                let links = format!("{files}<a href='?page={}'><a href='?lang=de'><a href='?zip'>", page + 1);
                Message::new("200\nContent-Type: text/html", links)
            }
            _ => Message::new("200", path),
        }
    });
    let site = Site::start().await;
    let get = |name| {
        format!("d7y get --peer /dev/null -e none.sock -r -o {name} http://{}/{name}/ 2>&1", origin.address)
    };
    site.sh(None, &get("whole")).await;
    assert_eq!(std::fs::read_dir(site.path("whole")).unwrap().count(), 9);
    assert_eq!(site.sh(None, &format!("({}) >said; ls paths", get("paths"))).await, "a\nb");
    let listed = site.sh(None, &format!("({}) >said; ls numbered", get("numbered"))).await;
    assert_eq!(listed, "a\nb\nc\nindex2.html");
    for (name, cause) in [("broken", "404"), ("json", "not HTML"), ("login", "sign-in page")] {
        let said = site.sh(None, &format!("! {}", get(name))).await;
        assert!(said.contains("files may be missing") && said.contains(cause), "{said}");
    }
}
