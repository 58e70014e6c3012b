// The texts of a page whose contrast is below WCAG's 4.5 to 1.
(() => {
  const canvas = new OffscreenCanvas(1, 1).getContext('2d', { willReadFrequently: true });
  // The luminance of some colours, each painted over those before.
  const luminance = (colours) => {
    for (canvas.fillStyle of colours) canvas.fillRect(0, 0, 1, 1);
    const linear = (it) => (it <= 0.04045 ? it / 12.92 : ((it + 0.055) / 1.055) ** 2.4);
    const [red, green, blue] = [...canvas.getImageData(0, 0, 1, 1).data].map((it) => linear(it / 255));
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
  };
  const behind = (it) => (it ? [...behind(it.parentElement), getComputedStyle(it).backgroundColor] : []);
  const hasText = (it) => [...it.childNodes].some((child) => child.data?.trim());
  const isFaint = (it) => {
    const ink = getComputedStyle(it)[it instanceof SVGElement ? 'fill' : 'color'];
    const both = [luminance(behind(it)) + 0.05, luminance([ink]) + 0.05];
    return Math.max(...both) / Math.min(...both) < 4.5;
  };
  const shown = [...document.body.querySelectorAll('*')].filter((it) => it.checkVisibility());
  return shown.filter(hasText).filter(isFaint).map((it) => it.outerHTML);
})()
