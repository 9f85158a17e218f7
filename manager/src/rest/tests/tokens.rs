use super::*;

#[tokio::test]
async fn a_token_takes_those_with_it_that_it_has_made() {
    let api = Api::new().await;
    let path = "/api/v1/personal-access-tokens";
    let make = async |with: &str, name: &str| {
        let made = api.ask(Method::POST, path, Some(with), &json!({ "name": name })).await.1;
        (made["id"].as_i64().unwrap(), format!("Bearer {}", made["token"].as_str().unwrap()))
    };
    let root = api.token(1, &[]).await;
    let (first, with_first) = make(&root, "first").await;
    let (_, with_second) = make(&with_first, "second").await;
    let (_, with_third) = make(&with_second, "third").await;
    let taken_back = api.ask(Method::DELETE, &format!("{path}/{first}"), Some(&root), &Value::Null).await;
    assert_eq!(taken_back.0, StatusCode::OK);
    for (token, expected) in [
        (&root, StatusCode::OK),
        (&with_first, StatusCode::UNAUTHORIZED),
        (&with_second, StatusCode::UNAUTHORIZED),
        (&with_third, StatusCode::UNAUTHORIZED),
    ] {
        assert_eq!(api.ask(Method::GET, "/api/v1/jobs", Some(token), &Value::Null).await.0, expected);
    }
}

#[tokio::test]
async fn a_narrow_token_revokes_itself_and_no_other() {
    let api = Api::new().await;
    let (_other, own) = (api.token(1, &["jobs"]).await, api.token(1, &["jobs"]).await);
    for (id, status) in [(1, StatusCode::FORBIDDEN), (2, StatusCode::OK), (2, StatusCode::UNAUTHORIZED)] {
        api.expect(status, &format!("DELETE /api/v1/personal-access-tokens/{id}"), &own, Value::Null).await;
    }
}
