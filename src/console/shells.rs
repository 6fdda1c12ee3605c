//! Scripts that let shells complete commands. They ask the program itself, as in
//! `etcdctl __complete lease gr`, which prints what may stand in place of the last word.

const BASH: &str = r#"_NAME() {
    local cur="${COMP_WORDS[COMP_CWORD]}"
    local known="$("${COMP_WORDS[0]}" __complete "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null)"
    COMPREPLY=($(compgen -W "$known" -- "$cur"))
}
complete -o default -F _NAME NAME
"#;

const ZSH: &str = r#"#compdef NAME
_NAME() {
    local -a known
    known=(${(f)"$("${words[1]}" __complete "${(@)words[2,CURRENT]}" 2>/dev/null)"})
    compadd -- $known || _files
}
compdef _NAME NAME
"#;

const FISH: &str = r#"function __NAME_known
    set -l words (commandline -opc) (commandline -ct)
    $words[1] __complete $words[2..-1] 2>/dev/null
end
complete -c NAME -a '(__NAME_known)'
"#;

/// The script of a shell for the program that is called `name`.
///
/// # Errors
/// A sentence, if there is none for it.
pub(crate) fn script(shell: &str, name: &str) -> Result<String, String> {
    let script = match shell {
        "bash" => BASH,
        "zsh" => ZSH,
        "fish" => FISH,
        _ => return Err(format!("{shell:?} is none of bash, zsh and fish")),
    };
    Ok(script.replace("NAME", name))
}
