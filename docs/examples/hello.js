import { connect } from '@nsn/types/gossip';

const node = connect(process.env.NODE ?? 'ws://127.0.0.1:9944');
await node.publish('tasks', 'chat/hello', { allowNoPeers: true });
for await (const item of node.follow('tasks', { prefix: 'chat/', own: true })) {
    console.log(item.gap ? 'messages may be missing' : item.text);
}
