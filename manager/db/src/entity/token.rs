use super::*;

/// A personal access token; only its hash is kept.
#[derive(Clone, Default, PartialEq, Eq, DeriveEntityModel, DeriveActiveModelBehavior)]
#[sea_orm(table_name = "personal_access_token")]
pub struct Model {
    #[sea_orm(primary_key)]
    pub id: i64,
    pub user_id: i64,
    pub name: String,
    /// SHA-256 of the token in hex: the token itself has 256 random bits, so that no slow hash is needed.
    #[sea_orm(unique)]
    pub hash: String,
    /// What it may be used for, in JSON: names of resources; empty for all that its user may do.
    pub scopes: String,
    pub expires_at: Option<i64>,
    pub created_at: i64,
    /// The token that it was made with: it goes with that one.
    pub made_with: Option<i64>,
    /// Its first characters, by which people tell it from others; none for one from before they were kept.
    pub prefix: Option<String>,
    pub last_used_at: Option<i64>,
}

impl std::fmt::Debug for Model {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Token").field("id", &self.id).field("name", &self.name).finish_non_exhaustive()
    }
}
