// Shows the "not run" markers (docs/TESTING.md#documentation), which are HTML comments, as captions.
{
    const comments = document.createNodeIterator(document.querySelector("main"), NodeFilter.SHOW_COMMENT);
    for (let comment; (comment = comments.nextNode()); ) {
        const marker = comment.data.trim().match(/^not run( below)?: (.+)$/);
        if (!marker) continue;
        const subject = marker[1] ? "The examples below are not" : "Not";
        const caption = document.createElement("p");
        caption.className = "not-run";
        caption.textContent = `${subject} run by the documentation tests: ${marker[2]}.`;
        comment.after(caption);
    }
}
