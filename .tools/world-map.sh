#!/usr/bin/env bash
# Generates node/server/dashboard/data/world.json, a dot map of the world grouped by country. Needs npm.
set -euo pipefail
out=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)/node/server/dashboard/data/world.json
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
npm install --prefix . --silent --no-audit --no-fund --ignore-scripts \
    world-atlas@2.0.2 topojson-client@3.1.0 d3-geo@3.1.2 i18n-iso-countries@7.14.0
node --input-type=module >"$out" <<'SCRIPT'
import { readFileSync } from 'node:fs';
import { geoBounds, geoCentroid, geoContains, geoEqualEarth } from 'd3-geo';
import codes from 'i18n-iso-countries';
import { feature } from 'topojson-client';

const [width, height] = [120, 57];
const atlas = JSON.parse(readFileSync('node_modules/world-atlas/countries-50m.json'));
const project = geoEqualEarth().rotate([-11, 0]).scale(23.5).translate([57, 31]);
const points = Array.from({ length: width * height }, (_, dot) => [dot % width, Math.floor(dot / width)]);
// Beyond the edge of the map the earth would begin again.
const places = points.map(project.invert).map((place, dot) => (Math.abs(project(place)[0] - points[dot][0]) < 1 ? place : null));
const countries = {};
for (const land of feature(atlas, atlas.objects.countries).features) {
  const code = codes.numericToAlpha2(land.id);
  if (!code || code === 'AQ') continue;
  const [[west, south], [east, north]] = geoBounds(land);
  const isNear = ([x, y]) => y >= south && y <= north && (west > east || (x >= west && x <= east));
  const dots = places.flatMap((place, dot) => (place && isNear(place) && geoContains(land, place) ? [dot] : []));
  const median = (axis) => dots.map((dot) => points[dot][axis]).sort((a, b) => a - b)[dots.length >> 1];
  const middle = dots.length ? [median(0), median(1)] : project(geoCentroid(land)).map((at) => Math.max(0, Math.round(at)));
  if (!countries[code]?.dots.length) countries[code] = { middle, dots };
}
console.log(JSON.stringify({ width, height, countries }));
SCRIPT
