use super::*;

/// A token with which hosts join.
#[derive(Debug, Clone, PartialEq, Eq, DeriveEntityModel, DeriveActiveModelBehavior)]
#[sea_orm(table_name = "join_token")]
pub struct Model {
    #[sea_orm(primary_key)]
    pub id: i64,
    /// SHA-256 of its secret, in hex.
    #[sea_orm(unique)]
    pub hash: String,
    /// What its hosts may be, with commas between them.
    pub roles: String,
    /// The name of the only cluster that its hosts may join.
    pub cluster: Option<String>,
    /// The one name that it gives, which it takes from a host that has it.
    pub name: Option<String>,
    pub uses_left: i64,
    pub created_at: i64,
    pub expires_at: i64,
}
