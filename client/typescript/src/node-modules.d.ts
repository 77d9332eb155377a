// The parts of Node.js that the client uses. With them, the build needs only the compiler, and not @types/node.

declare module "node:buffer" {
  export class Buffer {
    static alloc(length: number): Buffer;
    static byteLength(text: string): number;
    static concat(parts: Buffer[]): Buffer;
    readonly length: number;
    indexOf(text: string): number;
    subarray(start: number, end?: number): Buffer;
    toString(encoding: "latin1", start: number, end: number): string;
  }
}

declare module "node:string_decoder" {
  export class StringDecoder {
    write(bytes: import("node:buffer").Buffer): string;
  }
}

declare module "node:net" {
  export interface Socket {
    readonly writable: boolean;
    readonly writableLength: number;
    on(event: "data", listener: (bytes: import("node:buffer").Buffer) => void): void;
    on(event: "error", listener: (error: Error & {errors?: Error[]}) => void): void;
    on(event: "connect" | "secureConnect" | "close", listener: () => void): void;
    write(text: string): void;
    setNoDelay(): void;
    pause(): void;
    resume(): void;
    ref(): void;
    unref(): void;
    destroy(): void;
  }
  export function connect(options: {host: string; port: number}): Socket;
  export function isIP(host: string): number;
}

declare module "node:tls" {
  import {Socket} from "node:net";
  export function connect(options: {host: string; port: number; servername?: string; secureContext?: object}): Socket;
  export function createSecureContext(options: {ca?: string; cert?: string; key?: string}): object;
}

declare module "node:fs" {
  export function readFileSync(path: string, encoding: "utf8"): string;
}

declare module "node:crypto" {
  export const webcrypto: Crypto;
}

declare const process: {env: Record<string, string | undefined>};
