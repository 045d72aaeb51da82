/** A certificate authority, and the certificates of its servers. */
import { join } from 'node:path';
import { run } from '../uploads/clients.js';

const NEW_CERTIFICATE = 'req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90'.split(' ');

/** @type {(folder: string, name: string) => { certificate: string, key: string }} */
const filesOf = (folder, name) => ({ certificate: join(folder, `${name}.pem`), key: join(folder, `${name}.key.pem`) });

/** Returns the path of the authority's certificate. @param {string} folder */
export async function makeAuthority(folder) {
    const { certificate, key } = filesOf(folder, 'authority');
    await run('openssl', ...NEW_CERTIFICATE, '-subj', '/CN=test', '-keyout', key, '-out', certificate);
    return certificate;
}

/**
 * Returns the options with which a node uses the new certificate.
 * @type {(folder: string, ip: string) => Promise<string[]>}
 */
export async function makeCertificate(folder, ip) {
    const authority = filesOf(folder, 'authority');
    const { certificate, key } = filesOf(folder, ip);
    const issuer = ['-CA', authority.certificate, '-CAkey', authority.key];
    const extensions = ['-addext', `subjectAltName=IP:${ip}`, '-addext', 'basicConstraints=CA:FALSE'];

    await run('openssl', ...NEW_CERTIFICATE, '-subj', `/CN=${ip}`, ...issuer, ...extensions, '-keyout', key, '-out', certificate);
    return ['--certificate', certificate, '--certificate-key', key];
}
