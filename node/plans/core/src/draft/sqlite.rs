//! The commands that load a CSV file into SQLite's shell.

use super::GivenFile;

/// Returns the commands that create the file's table from the copy at `path`. A plain `.import`
/// would compare numbers as texts.
pub(super) fn import(file: &GivenFile, path: &str) -> Vec<String> {
    let table = file.table();
    let dialect = file.dialect;

    let mut definitions = Vec::new();
    let mut conversions = Vec::new();
    let mut values = Vec::new();
    for column in &file.columns {
        let name = format!("`{}`", column.name.replace('`', "``"));
        values.push(format!("ifnull({name}, '') = ''"));
        if !column.is_numeric {
            definitions.push(format!("{name} text"));
            continue;
        }

        definitions.push(format!("{name} numeric"));
        // An empty field in a numeric column becomes null.
        conversions.push(if dialect.has_decimal_comma {
            format!("{name} = nullif(replace({name}, ',', '.'), '')")
        } else {
            format!("{name} = nullif({name}, '')")
        });
    }

    let mut commands = vec![format!(
        "create table `{table}` ({})",
        definitions.join(", ")
    )];
    let skipped = dialect.header_line;
    if dialect.separator == b',' {
        commands.push(format!(".import --csv --skip {skipped} {path} {table}"));
    } else {
        // The separator also applies to the output.
        commands.extend([
            format!(".separator \"{}\"", dialect.separator.escape_ascii()),
            format!(".import --skip {skipped} {path} {table}"),
            ".separator ,".to_owned(),
        ]);
    }

    // Spreadsheets save empty rows.
    commands.push(format!(
        "delete from `{table}` where {}",
        values.join(" and ")
    ));
    if !conversions.is_empty() {
        commands.push(format!("update `{table}` set {}", conversions.join(", ")));
    }
    commands
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_follows_the_dialect_of_the_file() {
        let file = GivenFile::new("sales.csv", b"Sales;\r\n;\r\nshop;price\r\nnorth;1,5\r\n");
        assert_eq!(file.head, ["shop;price", "north;1,5"]);
        assert_eq!(
            import(&file, "/data/sales.csv"),
            [
                "create table `sales` (`shop` text, `price` numeric)",
                ".separator \";\"",
                ".import --skip 3 /data/sales.csv sales",
                ".separator ,",
                "delete from `sales` where ifnull(`shop`, '') = '' and ifnull(`price`, '') = ''",
                "update `sales` set `price` = nullif(replace(`price`, ',', '.'), '')",
            ]
        );
    }
}
