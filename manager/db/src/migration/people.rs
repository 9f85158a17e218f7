use sea_orm::ConnectionTrait;
use sea_orm_migration::prelude::*;
use sea_orm_migration::schema::{
    big_integer, big_integer_null, big_pk_auto, blob, string, string_null, string_uniq, text,
};

use super::{TOKENS, add, create, table};

/// Roles, OpenID providers and the users that those vouch for; and a token's prefix and last use.
pub(super) struct People;

impl MigrationName for People {
    fn name(&self) -> &str {
        "0007_people"
    }
}

#[async_trait::async_trait]
impl MigrationTrait for People {
    async fn up(&self, manager: &SchemaManager) -> Result<(), DbErr> {
        let role = [big_pk_auto("id"), string_uniq("name"), text("bio"), text("permissions")];
        create(manager, table("role", role)).await?;
        // Those of a manager that was killed in this step.
        manager.get_connection().execute(Query::delete().from_table("role")).await?;
        let mut built_in = Query::insert();
        built_in.into_table("role").columns(["name", "bio", "permissions"]);
        for (name, bio) in [("root", "May do everything"), ("guest", "May look at clusters, peers and jobs")]
        {
            built_in.values_panic([name.into(), bio.into(), "[]".into()]);
        }
        manager.get_connection().execute(&built_in).await?;
        let provider = [
            big_pk_auto("id"),
            string_uniq("name"),
            string_uniq("issuer"),
            string("client_id"),
            blob("sealed"),
            string("external_url"),
            text("authorization_url"),
            text("scopes"),
            string("groups_claim"),
            text("mappings"),
            big_integer("created_at"),
            big_integer("updated_at"),
        ];
        create(manager, table("oidc_provider", provider)).await?;
        add(manager, "user", string_null("provider")).await?;
        add(manager, "user", string_null("subject")).await?;
        add(manager, "user", big_integer_null("vouched_at")).await?;
        add(manager, TOKENS, string_null("prefix")).await?;
        add(manager, TOKENS, big_integer_null("last_used_at")).await
    }
}
