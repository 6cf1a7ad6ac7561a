// Runs nginx as a reverse proxy under the path /mesh/, configured as in docs/guides/dashboard.md.

import { spawn } from 'node:child_process';
import { existsSync, writeFileSync } from 'node:fs';
import { eventually } from './browser.js';

/** The path of nginx, or undefined if it is not installed. */
export const NGINX = [...process.env.PATH.split(':'), '/usr/sbin'].map((dir) => `${dir}/nginx`).find(existsSync);

/** Starts nginx with its files in `folder`, and returns a function that stops it. */
export async function proxy(folder, port, api) {
  const temporary = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map((name) => `${name}_temp_path ${folder}/${name};`).join(' ');
  writeFileSync(`${folder}/nginx.conf`, `daemon off; master_process off; pid ${folder}/nginx.pid; error_log stderr; events {}
    http { access_log off; ${temporary} server {
      listen 127.0.0.1:${port};
      location /mesh/ {
        proxy_pass ${api}/;
        proxy_http_version 1.1;
        proxy_set_header Host $host;
        proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
        proxy_request_buffering off;
        client_max_body_size 0;
      }
      location / { return 404; }
    } }`);
  const child = spawn(NGINX, ['-e', 'stderr', '-c', `${folder}/nginx.conf`], { stdio: ['ignore', 'ignore', 'inherit'] });
  const stop = () => child.kill('SIGKILL');
  process.on('exit', stop);
  await eventually(() => fetch(`http://127.0.0.1:${port}/`));
  return stop;
}
