/** A small dApp: lists films, plays one, and says who has verified it. */
import '/nsn-video.js';

const NODE = 'http://127.0.0.1:9080';

const [player, status, list] = ['nsn-video', '[role=status]', 'ul'].map((name) => document.querySelector(name));

player.addEventListener('nsn-verified', ({ detail }) => {
    status.textContent = detail.verified
        ? 'Each byte is verified in this page.'
        : `Only the relay has verified this film: ${detail.reason}.`;
});
player.addEventListener('nsn-relay', ({ detail }) => {
    status.title = `from ${detail.relay}`;
});

function play(film, button) {
    list.querySelector('[aria-current]')?.removeAttribute('aria-current');
    button.setAttribute('aria-current', 'true');
    status.textContent = '';
    player.hidden = false;
    player.setAttribute('relays', NODE);
    player.src = film.content_id;
    player.play().catch(() => undefined); // The browser may want a click on the player first.
}

/** The films of the whole chain, or those of this node if none are registered. */
async function films() {
    const read = async (path) => (await fetch(`${NODE}${path}`)).json();
    const registered = (await read('/v1/registered')).filter((film) => film.is_available && film.title);
    return registered.length ? registered : read('/v1/contents');
}

try {
    for (const film of (await films()).filter(({ media_type: type }) => /^video\/|mpegurl/.test(type))) {
        const button = document.createElement('button');
        button.textContent = film.title || film.name;
        button.addEventListener('click', () => play(film, button));
        const item = document.createElement('li');
        item.append(button);
        list.append(item);
    }
    if (!list.firstChild) status.textContent = 'This node has no films yet: nsn-node content publish film.mp4';
} catch {
    status.textContent = `No node answers at ${NODE}. Start one: nsn-node --dev --super-node --relay`;
}
