/** Lets React's types know the element: `import type {} from 'nsn-video/react'`. */

import type { DetailedHTMLProps, VideoHTMLAttributes } from 'react';
import type { NsnVideo, VerifiedDetail } from './index.js';
import type { ErrorDetail, RelayDetail } from './messages.js';

interface NsnVideoAttributes extends VideoHTMLAttributes<NsnVideo> {
    readonly link?: string;
    readonly relays?: string;
    readonly rpc?: string;
    readonly region?: string;
    readonly worker?: string;
    readonly hls?: string;
    readonly quality?: string;
    readonly start?: number | string;
    readonly 'onnsn-verified'?: (event: CustomEvent<VerifiedDetail>) => void;
    readonly 'onnsn-relay'?: (event: CustomEvent<RelayDetail>) => void;
    readonly 'onnsn-error'?: (event: CustomEvent<ErrorDetail>) => void;
}

type NsnVideoProps = DetailedHTMLProps<NsnVideoAttributes, NsnVideo>;

declare module 'react' {
    // eslint-disable-next-line @typescript-eslint/no-namespace -- React's own
    namespace JSX {
        interface IntrinsicElements {
            'nsn-video': NsnVideoProps;
        }
    }
}
