//! Tables and columns that behave in every database as they do in SQLite: texts are compared byte for byte, and texts and
//! bytes have any length. Only a `string` ends at 255 characters in MySQL, which indexes nothing without an end.

use sea_orm::{ConnectionTrait, DbBackend, Statement};
use sea_orm_migration::prelude::*;

/// Makes a table, unless a manager that was killed in the middle of this step has.
pub(super) async fn create(manager: &SchemaManager<'_>, wanted: TableCreateStatement) -> Result<(), DbErr> {
    let (backend, mut table) = (manager.get_database_backend(), Table::create());
    let name = wanted.get_table_name().ok_or_else(|| DbErr::Migration("a table has no name".to_owned()))?;
    table.table(name.clone()).if_not_exists();
    for column in wanted.get_columns() {
        table.col(fitted(column.clone(), backend));
    }
    for index in wanted.get_indexes() {
        table.index(&mut index.clone());
    }
    for key in wanted.get_foreign_key_create_stmts() {
        table.foreign_key(&mut key.clone());
    }
    if backend == DbBackend::MySql {
        table.engine("InnoDB").character_set("utf8mb4").collate(exact_collation(manager).await?);
    }
    manager.create_table(table).await
}

/// The same for a column.
pub(super) async fn add(
    manager: &SchemaManager<'_>,
    table: &'static str,
    column: ColumnDef,
) -> Result<(), DbErr> {
    if manager.has_column(table, column.get_column_name()).await? {
        return Ok(());
    }
    let mut column = fitted(column, manager.get_database_backend());
    manager.alter_table(Table::alter().table(table).add_column(&mut column).take()).await
}

/// The same for an index, of which only name, table and columns are missing.
pub(super) async fn index(
    manager: &SchemaManager<'_>,
    mut index: IndexCreateStatement,
    name: &str,
    table: &'static str,
    columns: &[&'static str],
) -> Result<(), DbErr> {
    if manager.has_index(table, name).await? {
        return Ok(());
    }
    for column in columns {
        index.col(*column);
    }
    manager.create_index(index.name(name).table(table).take()).await
}

fn fitted(mut column: ColumnDef, backend: DbBackend) -> ColumnDef {
    let kind = match (backend, column.get_column_type()) {
        (DbBackend::Postgres, Some(ColumnType::String(_) | ColumnType::Text)) => r#"text COLLATE "C""#,
        (DbBackend::MySql, Some(ColumnType::Text)) => "longtext",
        (DbBackend::MySql, Some(ColumnType::Binary(_) | ColumnType::Blob)) => "longblob",
        _ => return column,
    };
    // MySQL takes the default of a text only as an expression.
    if let Some(default) = column.get_column_spec().default.clone() {
        column.default(Expr::Tuple(vec![default]));
    }
    column.custom(kind).take()
}

/// One for which case and blanks at the end count; MariaDB and MySQL call it differently.
async fn exact_collation(manager: &SchemaManager<'_>) -> Result<&'static str, DbErr> {
    let asked =
        Statement::from_string(DbBackend::MySql, "SELECT 1 FROM DUAL WHERE VERSION() LIKE '%MariaDB%'");
    let is_mariadb = manager.get_connection().query_one_raw(asked).await?.is_some();
    Ok(if is_mariadb { "utf8mb4_nopad_bin" } else { "utf8mb4_0900_bin" })
}
