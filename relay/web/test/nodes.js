/** The launcher of nodes, which these tests share with those of the client libraries. */
export * from '../../../node/js/test/nodes.js';
