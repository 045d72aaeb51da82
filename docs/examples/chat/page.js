/** A chat in which anybody reads, and each account of the chain writes. docs/chat.md explains it. */
import { connect } from '@nsn/types/gossip';

const TOPIC = 'tasks';
const PREFIX = 'chat/';

/** Number of lines that the page keeps. */
const MAX_LINES = 500;

/**
 * What the wallet extensions of Substrate offer a page.
 * @typedef {{ address: string, name?: string }} Account
 * @typedef {{ signRaw(request: { address: string, data: string, type: 'bytes' }): Promise<{ signature: string }> }} Signer
 * @typedef {{ enable(name: string): Promise<{ accounts: { get(): Promise<Account[]> }, signer: Signer }> }} Extension
 */

/** @type {(id: string) => HTMLElement} */
const element = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
const accountList = /** @type {HTMLSelectElement} */ (element('accounts'));
const input = /** @type {HTMLInputElement} */ (element('text'));

const node = connect(new URLSearchParams(location.search).get('node') ?? 'ws://127.0.0.1:9944');

/** The signer of each address. @type {Map<string, Signer>} */
const signers = new Map();

/** @type {import('@nsn/types/gossip').User | undefined} */
let user;

/** Shows one of the three steps. @type {(step: string) => void} */
function showStep(step) {
    for (const id of ['wallet', 'sign-in', 'send']) element(id).hidden = id !== step;
}

/** Adds a line. `append` inserts text, never HTML. @type {(heading: string, text: string) => void} */
function show(heading, text) {
    const line = document.createElement('li');
    line.appendChild(document.createElement('small')).append(heading);
    line.appendChild(document.createElement('bdi')).append(text);

    const list = element('messages');
    list.append(line);
    if (list.children.length > MAX_LINES) list.firstElementChild?.remove();
}

/** Makes a handler that shows its error. @type {(work: () => Promise<void>) => (event: Event) => Promise<void>} */
const reporting = (work) => async (event) => {
    event.preventDefault();
    element('status').textContent = 'Waiting for the wallet or the node.';
    try {
        await work();
        element('status').textContent = '';
    } catch (error) {
        element('status').textContent = error instanceof Error ? error.message : String(error);
    }
};

element('wallet').onclick = reporting(async () => {
    /** @type {Record<string, Extension>} */
    const extensions = Reflect.get(window, 'injectedWeb3') ?? {};
    for (const extension of Object.values(extensions)) {
        const { accounts, signer } = await extension.enable('Chat');
        for (const { address, name } of await accounts.get()) {
            accountList.add(new Option(name ?? address, address));
            signers.set(address, signer);
        }
    }
    if (signers.size === 0) throw new Error('No wallet extension has an account for this page.');
    showStep('sign-in');
});

element('sign-in').onsubmit = reporting(async () => {
    const address = accountList.value;
    const signer = /** @type {Signer} */ (signers.get(address));
    user = await node.signIn({
        address,
        prefix: PREFIX,
        sign: async (data) => (await signer.signRaw({ address, data, type: 'bytes' })).signature,
    });
    showStep('send');
});

element('send').onsubmit = reporting(async () => {
    const text = input.value;
    input.value = '';
    try {
        await user?.send(TOPIC, PREFIX + text);
    } catch (error) {
        input.value ||= text;
        if (Reflect.get(Object(error), 'reason') === 'expired') showStep('sign-in');
        throw error;
    }
});

for await (const item of node.follow(TOPIC, { prefix: PREFIX })) {
    if (item.gap) show('Messages may be missing here.', '');
    else if (item.sender) show(item.sender, item.text.slice(PREFIX.length));
}
