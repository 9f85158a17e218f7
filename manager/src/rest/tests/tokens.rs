use super::*;

#[tokio::test]
async fn a_token_takes_those_with_it_that_it_has_made() {
    let api = Api::new().await;
    let make = async |with: &str, name: &str| {
        let made = api.expect(200, "POST personal-access-tokens", with, json!({ "name": name })).await;
        (made["id"].as_i64().unwrap(), bearer(&made))
    };
    let root = api.token(1, &[]).await;
    let (first, with_first) = make(&root, "first").await;
    let (_, with_second) = make(&with_first, "second").await;
    let (_, with_third) = make(&with_second, "third").await;
    api.expect(200, &format!("DELETE personal-access-tokens/{first}"), &root, Value::Null).await;
    for (token, expected) in [(&root, 200), (&with_first, 401), (&with_second, 401), (&with_third, 401)] {
        api.expect(expected, "GET jobs", token, Value::Null).await;
    }
}

#[tokio::test]
async fn a_narrow_token_revokes_itself_and_no_other() {
    let api = Api::new().await;
    let (_other, own) = (api.token(1, &["jobs"]).await, api.token(1, &["jobs"]).await);
    for (id, status) in [(1, 403), (2, 200), (2, 401)] {
        api.expect(status, &format!("DELETE personal-access-tokens/{id}"), &own, Value::Null).await;
    }
}
