# Prints the lines of a Markdown page's shell blocks. These are all indented blocks, and all fenced blocks that name no data format.
/^ *```/ {
    fenced = !fenced
    is_data = $0 ~ /```(json|text|toml|yaml)$/
    next
}
NF && (fenced ? !is_data : /^(    |\t)/) {
    sub(/^[ \t]+/, "")
    if (!/^#/) print
}
