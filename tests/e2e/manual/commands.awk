# Prints the commands of a Markdown page, one on each line. They are the lines of all indented blocks, and of all fenced blocks that name no data format.
# In a `console` block, only lines that begin with "$ " are commands, and the others are their output.
# With `-v output_of=N`, prints the output that the page shows for its Nth command instead.
/^ *```/ {
    fenced = !fenced
    is_data = $0 ~ /```(json|text|toml|yaml)$/
    is_console = $0 ~ /```console$/
    next
}
is_console && !sub(/^\$ /, "") {
    if (output_of && output_of == commands) print
    next
}
NF && (fenced ? !is_data : /^(    |\t)/) {
    sub(/^[ \t]+/, "")
    if (/^#/) next
    command = command $0
    if (sub(/\\$/, "", command)) next
    commands++
    if (!output_of) print command
    command = ""
}
