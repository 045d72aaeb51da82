/** Makes the copy button of a `console` block copy only the commands, without prompts and output. */
{
    /** A line after "$ ", with the body of its here-document or with the lines that backslashes join to it. */
    const COMMAND = /^\$ ((?:.*\\\n)*(?:.*(?<!<)<< ?['"]?(\w+).*\n[^]*?^\2$|.*))/gm;

    /**
     * @param {HTMLPreElement} block
     * @returns {string}
     */
    const textToCopy = (block) => {
        const text = block.querySelector('code')?.textContent ?? '';
        if (!block.querySelector('.language-console')) return text;

        return Array.from(text.matchAll(COMMAND), (match) => match[1]).join('\n') || text;
    };

    // mdBook's copy button calls the global function of this name.
    Object.assign(window, { playground_text: textToCopy });
}
