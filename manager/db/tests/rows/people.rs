use d7y_manager_db::entity::{provider, role};
use d7y_manager_db::{Selection, Vouched};

use super::*;

#[tokio::test]
async fn a_provider_holds_its_roles_and_takes_its_users_and_their_tokens_with_it() {
    let Fixture { db, vault, directory: _directory, .. } = Fixture::new().await;
    let ops = role::Model { id: 0, name: "ops".into(), bio: String::new(), permissions: "[]".into() };
    let mappings = r#"[{"role":"ops"}]"#.into();
    let mut corp =
        provider::Model { name: "corp".into(), issuer: "https://a".into(), mappings, ..Default::default() };
    corp.encrypt(&vault, "hunter2").unwrap();
    assert!(matches!(db.add_provider(corp.clone()).await, Err(DbError::NoRole)));
    let ops = db.add_role(ops).await.unwrap();
    assert_eq!(
        (ops.id, db.change_role(ops.id, Some(&ops), None, None).await.unwrap()),
        (4, Some(ops.clone()))
    );
    assert!(matches!(db.role_named("OPS").await, Err(DbError::NoRole)));
    let first = db.add_provider(corp.clone()).await.unwrap();
    assert!(matches!(db.add_provider(corp).await, Err(DbError::Taken)));
    let changed = provider::Model { client_id: "d7y".into(), ..first.clone() };
    let changed = db.change_provider(changed, &first, |_| None).await.unwrap();
    assert_eq!(changed.expose_secret(&vault).unwrap(), "hunter2");
    assert!(matches!(db.change_provider(first.clone(), &first, |_| None).await, Err(DbError::Changed)));
    assert!(matches!(db.remove_role(ops.id, None).await, Err(DbError::RoleInUse(_))));

    let person = |subject: &str| Vouched {
        provider: "corp".into(),
        seen: Some(changed.clone()),
        groups: Vec::new(),
        subject: subject.into(),
        name: "ann".into(),
        role: "ops".into(),
        clusters: Some(vec![1]),
    };
    let late = Vouched { seen: Some(first.clone()), ..person("1") };
    assert!(matches!(db.vouch(late, T).await, Err(DbError::Changed)), "it has read the old mappings");
    let ann = db.vouch(person("1"), T).await.unwrap();
    assert_eq!(db.vouch(person("1"), T).await.unwrap(), ann);
    assert_eq!(db.vouch(person("2"), T).await.unwrap().name, "corp:ann#2");
    db.disown("1").await.unwrap();
    assert_eq!(db.user_of_subject("1").await.unwrap().unwrap().vouched_at, None);
    let token = db.add_token(new_token(ann.id, "h")).await.unwrap();
    for replica in 0..2 {
        db.note_use(&token, Timestamp(replica)).await.unwrap();
    }
    let page = Selection::page(1, 10);
    assert_eq!(db.tokens(Some(ann.id), &page).await.unwrap().0[0].last_used_at, Some(0));

    assert!(db.remove_provider(first.id, None).await.unwrap());
    assert_eq!((db.users().await.unwrap().len(), db.tokens(None, &page).await.unwrap().1), (0, 0));
    assert!(matches!(db.vouch(person("1"), T).await, Err(DbError::Changed)));
    assert!(db.remove_role(ops.id, None).await.unwrap());
}
