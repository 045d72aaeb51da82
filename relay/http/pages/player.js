// Changes the language of the sound at the present time. Without this script, the film begins anew.
const video = document.querySelector('video');
const links = document.querySelectorAll('nav a');
for (const link of links) {
    link.addEventListener('click', (event) => {
        event.preventDefault();
        const { currentTime, paused } = video;
        const film = /\/v1\/content\/\w+/.exec(video.src)[0];
        video.autoplay = !paused;
        video.src = `${film}/audio.${new URL(link.href).searchParams.get('audio')}.mp4`;
        video.addEventListener('loadedmetadata', () => (video.currentTime = currentTime), { once: true });
        for (const other of links) other.setAttribute('aria-current', String(other === link));
    });
}
