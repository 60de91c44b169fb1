// SPDX-License-Identifier: BSD-3-Clause
//
// Loads librbd. It is never unloaded, because its threads may outlive a volume.
#include <dlfcn.h>
#include <link.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "volume/rbd/library.h"

struct ceph_library vol_ceph;
static char failure[200];
static void *library;

bool vol_ceph_find(const char *name, void *pointer) {
    void *function = dlsym(library, name);
    memcpy(pointer, &function, sizeof(function));
    return function != NULL;
}

static void library_bind(const char *name, void *member) {
    if (!vol_ceph_find(name, member)) {
        snprintf(failure, sizeof(failure), "it lacks %s", name);
    }
}

static void library_load(void) {
    library = dlopen("librbd.so.1", RTLD_NOW | RTLD_LOCAL);
    if (library == NULL) {
        snprintf(failure, sizeof(failure), "%s", dlerror());
        return;
    }
#define CEPH_BIND(type, name, ...) library_bind(#name, &vol_ceph.name);
    CEPH_FUNCTIONS(CEPH_BIND)
}

const char *vol_ceph_load(void) {
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, library_load);
    return failure[0] != '\0' ? failure : NULL;
}

// A fix can be backported, so each series has its own limit. rbd_version has no point release.
bool vol_ceph_spares_locks(void) {
    static const struct {
        const char *series;
        unsigned long last;
    } checked[] = {{"16.2.", 15}, {"18.2.", 7}, {"20.2.", 4}};
    const char *(*get_version)(void);
    const char *version =
        vol_ceph_find("_Z19ceph_version_to_strv", &get_version) ? get_version() : "";
    for (size_t i = 0; i < sizeof(checked) / sizeof(checked[0]); i++) {
        size_t length = strlen(checked[i].series);
        if (strncmp(version, checked[i].series, length) == 0) {
            return strtoul(version + length, NULL, 10) <= checked[i].last;
        }
    }
    return false;
}

// ---- Redirecting a call

// glibc relocates the addresses in the dynamic section on most architectures.
static uintptr_t library_dynamic(const struct link_map *map, int tag, bool is_address) {
    const ElfW(Dyn) *entry = map->l_ld;
    while (entry->d_tag != tag && entry->d_tag != DT_NULL) {
        entry++;
    }
    uintptr_t value = entry->d_tag == tag ? entry->d_un.d_val : 0;
    return is_address && value < map->l_addr ? map->l_addr + value : value;
}

// The entry of the global offset table through which the library calls a function, or NULL.
static uintptr_t *library_find_slot(const struct link_map *map, const char *name) {
    if (sizeof(void *) != 8 || library_dynamic(map, DT_PLTREL, false) != DT_RELA) {
        return NULL;
    }
    const Elf64_Rela *calls = (const void *)library_dynamic(map, DT_JMPREL, true);
    const Elf64_Sym *symbols = (const void *)library_dynamic(map, DT_SYMTAB, true);
    const char *names = (const void *)library_dynamic(map, DT_STRTAB, true);
    size_t count = library_dynamic(map, DT_PLTRELSZ, false) / sizeof(*calls);
    for (size_t i = 0; i < count; i++) {
        if (strcmp(names + symbols[ELF64_R_SYM(calls[i].r_info)].st_name, name) == 0) {
            return (uintptr_t *)(map->l_addr + (uintptr_t)calls[i].r_offset);
        }
    }
    return NULL;
}

// Whether the loader has made the page read-only.
static int library_protects(struct dl_phdr_info *info, size_t size, void *page) {
    (void)size;
    uintptr_t page_end = (uintptr_t)page + (uintptr_t)getpagesize();
    for (int i = 0; i < info->dlpi_phnum; i++) {
        uintptr_t start = info->dlpi_addr + info->dlpi_phdr[i].p_vaddr;
        if (info->dlpi_phdr[i].p_type == PT_GNU_RELRO && start < page_end &&
            page_end <= start + info->dlpi_phdr[i].p_memsz) {
            return 1;
        }
    }
    return 0;
}

static struct link_map *library_containing(const void *address) {
    Dl_info info;
    void *map;
    return dladdr1(address, &info, &map, RTLD_DL_LINKMAP) != 0 ? map : NULL;
}

bool vol_ceph_redirect(const char *name, uintptr_t replacement, void *former) {
    const struct link_map *map = library_containing(dlsym(library, "rbd_version"));
    uintptr_t *slot = map != NULL ? library_find_slot(map, name) : NULL;
    if (slot == NULL || !vol_ceph_find(name, former)) {
        return false;
    }
    // Another copy of this code may have been here. An entry that is not bound yet leads to librbd.
    if (library_containing((void *)*slot) != map) {
        memcpy(former, slot, sizeof(*slot));
    }
    size_t size = (size_t)getpagesize();
    void *page = (char *)slot - (uintptr_t)slot % size;
    if (mprotect(page, size, PROT_READ | PROT_WRITE) != 0) {
        return false;
    }
    __atomic_store_n(slot, replacement, __ATOMIC_RELEASE);
    return dl_iterate_phdr(library_protects, page) == 0 || mprotect(page, size, PROT_READ) == 0;
}
