"""Cases of a relay that runs unattended: failing disks, reloads and stops, caches in front, and certificates."""
